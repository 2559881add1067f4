//! Query parameters of the REST API, as described in the OpenAPI document.

use crate::openapi::{
    Parameter,
    ParameterKind::{Boolean, Choice, Integer, Metadata, RequiredText, Text, Time},
};

/// Defines groups of parameters. A row contains the name, the kind and the description.
macro_rules! parameters {
    ($($(#[$doc:meta])* $group:ident { $($name:literal, $kind:expr, $description:literal;)* })*) => {$(
        $(#[$doc])*
        pub(super) const $group: &[Parameter] = &[$(Parameter::new($name, $kind, $description)),*];
    )*};
}

parameters! {
    /// Requested consistency of a read.
    READ {
        "min-index", Integer, "Wait until this peer has applied the log up to this index.";
        "epoch", Integer, "Epoch of min-index.";
        "consistency", Choice(&["local", "linearizable"]), "`linearizable`: include all writes \
            that were confirmed before the request.";
    }
    READY {
        "for", Choice(&["read", "write"]), "`write`: also check whether the cluster accepts \
            writes.";
    }
    LOCAL {
        "local", Text, "`true`: limit the operation to the contacted peer.";
    }
    RESTORES {
        "id", Text, "Start of the IDs. Default: all restores.";
    }
    DRAIN {
        "drain", Boolean, "Copy the pins of the peer to other peers first. Default: true.";
    }
    STATUS {
        "filter", Text, "Statuses, separated by commas.";
        "cids", Text, "CIDs, separated by commas. Default: all pins.";
    }
    COPIES {
        "cids", RequiredText, "CIDs, separated by commas.";
        "goal", Text, "Required copies: `minimum` for the minimum replication factor, `all` for all \
            peers of the pin, `reachable` for those that are up, or a number. Default: minimum.";
        "wait", Text, "Maximum time to wait for the copies, at most 30s. Default: 0s.";
        "hashed-within", Text, "Duration such as `10m`. Copies then suffice only if their peers have \
            hashed them within this time. The request starts the reads.";
    }
    ALLOCATIONS {
        "filter", Text, "Pin types, separated by commas, or `all`.";
        "requests", Text, "`true`: include the requests of the Pinning Service API, as in a state \
            export.";
    }
    /// Selection and paging of pins.
    SELECTION {
        "name", Text, "Exact name of the pins.";
        "name-prefix", Text, "First characters of the names. The list has the order of the names.";
        "name-contains", Text, "Any part of the names, in upper or lower case.";
        "meta", Metadata, "Metadata of the pins, as meta-KEY=VALUE.";
        "peer", Text, "ID of a peer that should hold the pins.";
        "replicas", Choice(&["replicated", "pending", "under_replicated", "unavailable"]), "Class \
            of the pins.";
        "failing", Boolean, "`true`: only pins whose last attempt failed, also while they are \
            retried.";
        "limit", Integer, "Maximum number of pins in a page, from 1 to 1000. The newest pins come \
            first. A page can be shorter, or empty, before the last one.";
        "cursor", Text, "Header X-Cluster-Cursor of the previous page. The header is empty after \
            the last page.";
    }
    /// Paging of claims.
    PAGE {
        "limit", Integer, "Maximum number of claims in a page, from 1 to 1000. Default: all claims.";
        "cursor", Text, "Header X-Cluster-Cursor of the previous page. The header is empty after \
            the last page.";
    }
    DENY {
        "unpin", Boolean, "Remove the pins of the denied CIDs with all their claims. Default: false.";
    }
    /// Pins of a verification.
    VERIFY {
        "cids", Text, "At most 100 CIDs, separated by commas. Default: all pins.";
        "name", Text, "Exact name of the pins.";
        "name-prefix", Text, "First characters of the names.";
        "name-contains", Text, "Any part of the names, in upper or lower case.";
        "meta", Metadata, "Metadata of the pins, as meta-KEY=VALUE.";
        "peer", Text, "ID of the only peer that hashes its copies.";
        "replicas", Choice(&["replicated", "pending", "under_replicated", "unavailable"]), "Class \
            of the pins.";
        "failing", Boolean, "`true`: only pins whose last attempt failed.";
    }
    /// Form of the status of pins.
    DETAILS {
        "details", Boolean, "`true`: add the class and the size of each pin, and omit the peers \
            that do not hold it.";
    }
    SIZE {
        "details", Boolean, "`true`: add the size.";
    }
    CORDON {
        "for", Text, "Duration, at most 24h. Until its end, the pins of the peer stay even if the \
            peer is down. Default: no end, and the repair starts as usual.";
    }
    PAUSE {
        "for", RequiredText, "Duration of the pause, at most 24h.";
    }
    RESUME {
        "force", Boolean, "Also repair while too many peers are down, until these peers are up \
            again. Default: false.";
    }
    CONTENT {
        "arg", RequiredText, "CID, `/ipfs/CID/…` or `/ipns/NAME/…`.";
    }
    /// Rows of the trash.
    TRASH {
        "cids", Text, "CIDs, separated by commas.";
        "name", Text, "Exact name of the pins.";
        "name-prefix", Text, "First characters of the names.";
        "name-contains", Text, "Any part of the names, in upper or lower case.";
        "meta", Metadata, "Metadata of the pins, as meta-KEY=VALUE.";
        "since", Text, "Earliest removal: a time, a date in UTC, or a duration before now.";
        "until", Text, "Latest removal, in the same forms.";
        "reason", Choice(ipfs_cluster_protocol::trash::Removal::NAMES),
            "Cause of the removal.";
        "removal", Text, "Header X-Cluster-Removal of the requests that removed the pins: 16 hex digits.";
    }
    TRASH_LIST {
        "limit", Integer, "Maximum number of rows. Default: all.";
    }
    TRASH_CHANGE {
        "all", Boolean, "Permit a request without a condition. Default: false.";
    }
    LIST {
        "list", Text, "Name of a synced list. Pins and unpins then concern only its claims.";
    }
    KEEP_RULES {
        "keep-rules", Boolean, "Without rules, keep those of an existing pin, and the copies of its other names. Default: false.";
    }
    NAMES {
        "names", Boolean, "Show the further names in the metadata, as `also-named:NAME`. Default: false.";
    }
    ONLY_NAME {
        "only-name", Boolean, "Let an unpin remove only the name in the parameter or the key `name`. A pin stays for its \
            other names, and no version of a website ends. A line with a name that its pin lacks counts as unchanged, and one with an empty name fails \
            for a pin with several names. Default: false.";
    }
    UNPINNED_NAME {
        "name", Text, "Name to remove with only-name=true.";
    }
    EDITED_NAME {
        "only-name", Boolean, "Rename only the name in the parameter `name`, and fail if another one would get weaker options. Default: false.";
        "name", Text, "Name through which the client has selected the pin, with only-name=true.";
    }
    /// Effect of a bulk request.
    BULK {
        "if-absent", Boolean, "Leave existing pins unchanged. Default: false.";
        "raise", Boolean, "Never weaken the options of existing pins, and raise weaker ones, also \
            with if-absent. Default: false.";
        "list-file", Text, "Path that tells lists with the same name apart.";
        "dry-run", Boolean, "Report the changes without making them. Default: false.";
        "restore", Boolean, "Keep the allocations, timestamps and requests in the lines, and \
            permit all pin types.";
    }
    EVENTS {
        "since", Text, "Log index or time of the first event. With an index, the status is 410 if \
            the peer no longer has all events.";
        "last", Integer, "Number of the newest events, from 1 to 1000. Default: 100.";
        "before", Integer, "Only events with a lower log index.";
        "follow", Boolean, "Keep the response open for new events, with an empty line every 15 \
            seconds.";
        "type", Text, "`pin`, `peer`, `repair`, `record` or `problem`, separated by commas. Default: all.";
        "peer", Text, "ID of the affected peer.";
        "cid", Text, "Affected CID.";
    }
    DEPLOY {
        "deploy", Text, "Host of a website. The upload stays for one hour, unless it becomes a \
            version of this website.";
        "raise", Boolean, "Also keep the name and the metadata of an existing pin. Default: false.";
        "replace", Boolean, "Replace the options of an existing pin, even by weaker ones. No effect \
            with deploy or raise. Default: false.";
    }
    LINK {
        "grant", RequiredText, "Options of the link.";
        "signature", RequiredText, "Signature of the options.";
    }
    PREVIEW {
        "expire-in", Text, "Time after which the preview ends, at most 90d. Default: 7d.";
    }

    /// Creation of a catalog.
    CATALOG {
        "dry-run", Boolean, "Only count the selected pins. Default: false.";
    }

    /// Order of a page of pins.
    ORDER {
        "order", Choice(&["newest", "oldest", "name"]), "Order of the pages. Requires limit. \
            `name` omits pins without a name, and has no effect for tenants. Default: newest, or name with name-prefix.";
        "cid-prefix", Text, "First characters of the CIDs. Requires limit. The list has the order of the CIDs.";
    }

    SITE_VERSION {
        "keep", Integer, "Number of the versions that stay, including the new one. Default: all.";
        "message", Text, "Message of the new version, at most 1024 bytes.";
    }
    FOLDER {
        "folder", Text, "Name of a folder. The upload becomes its next version, unless it is unchanged.";
        "message", Text, "Message of this version.";
        "incomplete", Boolean, "Files are missing, so no older version may expire. Default: false.";
        "follows", Integer, "Revision of the folder before the files were listed, or 0. If another upload has ended since, a new version is incomplete. Retention and options that are newer stay. The default is the revision at the start of the request.";
    }
    RETENTION {
        "keep", Text, "Number of the newest versions of the folder that stay, or `all`, which also ends `keep-within`. Default: as before.";
        "keep-within", Text, "Time for which a replaced version stays, such as 30d. Default: as before.";
    }
    DIFF {
        "from", Text, "First version. Default: the one before the second.";
        "to", Text, "Second version. Default: the newest one.";
    }
    TENANT_UPLOADS {
        "uploads", Boolean, "List the uploads that have not become the version of a website or a folder. Default: false.";
    }
    SITE_REMOVAL {
        "unpin", Boolean, "Unpin the versions that nothing else needs. Default: false.";
    }
    VERSIONS {
        "limit", Integer, "Maximum number of versions, from 1 to 1000. Default: 100.";
        "before", Integer, "Only versions with a lower number. A short page is the last one.";
    }
    ROLLBACK {
        "version", Text, "Number or CID. Default: the version that was live before, then older ones.";
        "force", Boolean, "Accept content that is not pinned or not available. Default: false.";
    }
    /// Options of a pin.
    PIN {
        "name", Text, "Name of the pin.";
        "mode", Text, "`recursive` or `direct`. Default: recursive.";
        "replication", Integer, "Sets replication-min and replication-max.";
        "replication-min", Integer, "Minimum number of copies. -1: all peers. 0: configured \
            default.";
        "replication-max", Integer, "Maximum number of copies. -1: all peers. 0: configured \
            default.";
        "shard-size", Integer, "Maximum size of a shard in bytes.";
        "user-allocations", Text, "IDs of preferred peers, separated by commas.";
        "on", Text, "Rules for the tags of the peers, such as `region=eu` or \
            `region=eu:1,region=us:1`. Sets the metadata `placement-on`.";
        "max-size", Text, "Maximum size of the content, such as 500MB. Sets the metadata \
            `placement-max-size`.";
        "min-lifetime", Text, "Duration from which the client has computed expire-at. Corrects a slow \
            clock of the client.";
        "expire-at", Time, "Time at which the cluster removes the pin.";
        "expire-in", Text, "Duration after which the cluster removes the pin, such as 1h30m. \
            Minimum: 1s.";
        "pin-update", Text, "CID of a pin whose options are copied.";
        "origins", Text, "Multiaddresses of nodes that have the content, with peer ID, or URLs \
            of gateways, separated by commas.";
        "meta", Metadata, "Metadata, as meta-KEY=VALUE.";
    }
    /// Further options of an upload.
    UPLOAD {
        "format", Choice(&["", "unixfs", "car"]), "Format of the upload: files, or a CAR archive.";
        "layout", Choice(&["", "balanced", "trickle"]), "Layout of the DAG of a file.";
        "chunker", Text, "`size-N`, `rabin`, `rabin-MIN-AVG-MAX` or `buzhash`. Default: \
            size-262144.";
        "hash", Text, "Hash function. Default: sha2-256.";
        "cid-version", Integer, "Version of the CIDs: 0 or 1.";
        "raw-leaves", Boolean, "Store the chunks of files as raw blocks. Default: true with CID \
            version 1.";
        "local", Boolean, "Send the blocks only to the contacted peer.";
        "recursive", Boolean, "Accepted without effect.";
        "hidden", Boolean, "Accepted without effect.";
        "wrap-with-directory", Boolean, "Put all files into a directory.";
        "shard", Boolean, "Distribute the blocks over several pins.";
        "progress", Boolean, "Report the number of bytes read.";
        "stream-channels", Boolean, "Stream the results during the upload. Default: true.";
        "nocopy", Boolean, "Not supported.";
        "no-pin", Boolean, "Store the blocks without a pin.";
        "cid-profile", Text, "Defaults of the options that decide the CIDs: unixfs-v1-2025 or unixfs-v0-2015.";
        "inline", Boolean, "Store small blocks in their CIDs.";
        "inline-limit", Integer, "Maximum size of such blocks in bytes. Default: 32.";
        "max-file-links", Integer, "Maximum number of links in a block of a file.";
        "max-directory-links", Integer, "Maximum number of entries in a directory without HAMT.";
        "max-hamt-fanout", Integer, "Maximum number of links in a block of a HAMT directory.";
        "unixfs-mode", Text, "Permissions of all files, such as 0644.";
        "mtime", Integer, "Modification time of all files in seconds since the Unix epoch.";
        "mtime-nsecs", Integer, "Nanoseconds of mtime.";
        "preserve-mode", Boolean, "Keep the permissions that the upload contains.";
        "preserve-mtime", Boolean, "Keep the modification times that the upload contains.";
    }
}

pub(super) const TENANT_REMOVAL: &[Parameter] = &[Parameter::new(
    "purge",
    Boolean,
    "Also remove its pins, sites and names. This can continue after the response.",
)];

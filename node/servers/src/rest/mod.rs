//! Endpoints of the REST API.
//!
//! A row of [`ROUTES`] contains the method and path of an endpoint, the scope that a token needs,
//! its handler, and its description for the OpenAPI document: name, summary, parameters and types.

mod backup;
mod blocks;
mod bulk;
mod catalogs;
mod content;
mod denylist;
mod events;
mod files;
mod folders;
pub(crate) mod health;
mod lists;
mod maintenance;
mod names;
mod parameters;
mod peers;
mod pins;
mod sites;
mod tenants;
mod tokens;
mod trash;
mod uploads;
mod verify;

use http::{HeaderValue, StatusCode};
use ipfs_cluster_control::features::{catalogs::Catalogs, sites::Sites};
use ipfs_cluster_protocol::{
    api::{
        add::AddedOutput,
        announcements::Announcements,
        backup::{RestoreRequest, RestoreResult, RestoreStart},
        balance::{BalancePlan, BalanceReport},
        bulk::{BulkLine, BulkResult},
        catalog::{CatalogInfo, CatalogSettings},
        claim::ClaimInfo,
        content::ContentEntry,
        copies::PinCopies,
        deny::{DenyCheck, DenyRequest, DenyResult, DenylistInfo},
        edit::{PinChanges, UnpinnedPin},
        event::Event,
        explain::PinExplanation,
        folder::{FolderInfo, PathChange, PlacedFiles},
        health::{Alert, Metric, RepairReport},
        maintenance::PeerImpact,
        name::{
            ExportedName, NameInfo, PrivateKey, PublishRequest, RenameKeyRequest, ResolvedName,
        },
        overview::{ClusterHealth, Overview, OverviewPeer, OverviewSample, PeerHealth},
        peers::{AddPeerRequest, Bandwidth, ConnectGraph, ExtraPin, PeerInfo, RepoGc, Version},
        pin::Pin,
        selection::{ListedPin, SizedPin},
        site::{PreviewInfo, SetSiteRequest, SiteInfo, VersionInfo},
        status::GlobalPinInfo,
        tenant::{TenantInfo, TenantSettings},
        token::{CreateTokenRequest, CreatedToken, TokenInfo},
        trash::{TrashEntry, TrashInfo, TrashReport},
        upload::{UploadDefaults, UploadEnd, UploadLease, UploadResult, UploadStart},
        upload_link::{UploadLink, UploadLinkRequest},
        verify::Verification,
    },
    export::ExportedPin,
    id::Cid,
};
use ipfs_cluster_runtime::metrics::Metrics;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use self::parameters::{
    ALLOCATIONS, BULK, CATALOG, CONTENT, COPIES, CORDON, DENY, DEPLOY, DETAILS, DIFF, DRAIN,
    EDITED_NAME, EVENTS, FOLDER, KEEP_RULES, LINK, LIST, LOCAL, NAMES, ONLY_NAME, ORDER, PAGE,
    PAUSE, PIN, PREVIEW, READ, READY, RESTORES, RESUME, RETENTION, ROLLBACK, SELECTION,
    SITE_REMOVAL, SITE_VERSION, SIZE, STATUS, TENANT_REMOVAL, TENANT_UPLOADS, TRASH, TRASH_CHANGE,
    TRASH_LIST, UNPINNED_NAME, UPLOAD, VERIFY, VERSIONS,
};
use super::{
    add, console,
    error::ApiError,
    openapi,
    request::ApiRequest,
    response::{self, Response, full_body, ok},
    service::{Route, routes},
};

const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Endpoints of the REST API.
pub(crate) const ROUTES: &[Route] = routes! { |r|
    GET "/id" Read, like_go => ok(&r.cluster.id().await);
        "id", "Return information about the contacted peer", json::<PeerInfo>();
    GET "/version" Read, like_go, tenants, sites => ok(&Version::default());
        "version", "Return the version of the API", json::<Version>();
    GET "/peers" Read, like_go => peers::list(r).await;
        "peers", "List all peers", lines::<PeerInfo>(), errors(&[500, 503]);
    POST "/peers" Admin, like_go => peers::add(r).await;
        "peerAdd", "Add a peer",
        body::<AddPeerRequest>(), json::<PeerInfo>(), errors(&[400, 500, 503]);
    DELETE "/peers/{peer}" Admin, like_go => peers::remove(r).await;
        "peerRemove", "Remove a peer from the cluster",
        parameters(&[DRAIN]), errors(&[400, 404, 500, 503]);
    POST "/peers/{peer}/cordon" Admin => maintenance::cordon(r).await;
        "peerCordon", "Allocate no new pins to a peer",
        parameters(&[CORDON]), json::<OverviewPeer>(), errors(&[400, 404, 500, 503]);
    POST "/peers/{peer}/uncordon" Admin => maintenance::uncordon(r).await;
        "peerUncordon", "End the maintenance of a peer",
        json::<OverviewPeer>(), errors(&[400, 404, 500, 503]);
    POST "/peers/{peer}/drain" Admin => maintenance::drain(r).await;
        "peerDrain", "Move the pins of a peer to other peers",
        json::<OverviewPeer>(), errors(&[400, 404, 500, 503]);
    GET "/peers/{peer}/impact" Read => maintenance::impact(r).await;
        "peerImpact", "Estimate the effects of a stop and of a drain of a peer",
        json::<PeerImpact>(), errors(&[400, 404, 500, 503]);
    // A later position would change the status of `DELETE /ipfs/gc`, see `with_method`.
    GET "/tokens" Admin, tenants => tokens::list(&r);
        "tokens", "List the tokens of the cluster", json::<Vec<TokenInfo>>();
    POST "/tokens" Admin, tenants => tokens::create(r).await;
        "tokenCreate", "Create a token with limited rights",
        body::<CreateTokenRequest>(), json::<CreatedToken>(), errors(&[400, 409, 500, 503]);
    DELETE "/tokens/{name}" Admin, tenants => tokens::revoke(r).await;
        "tokenRevoke", "Delete a token", errors(&[400, 404, 500, 503]);
    GET "/tenants" Admin => ok(&r.cluster.tenants().await?);
        "tenants", "List the tenants with their usage", json::<Vec<TenantInfo>>(), errors(&[500, 503]);
    POST "/tenants/{name}" Admin => tenants::set(r).await;
        "tenantSet", "Create or change a tenant",
        body::<TenantSettings>(), json::<TenantInfo>(), errors(&[400, 404, 409, 500, 503]);
    DELETE "/tenants/{name}" Admin => tenants::remove(r).await;
        "tenantRemove", "Remove a tenant with its tokens",
        parameters(&[TENANT_REMOVAL]), errors(&[400, 404, 409, 500, 503]);
    GET "/tenant" Read, tenants => tenants::own(r).await;
        "tenant", "Return the quotas and the usage of the caller's tenant",
        parameters(&[TENANT_UPLOADS]), json::<TenantInfo>(), errors(&[400, 404, 500, 503]);
    POST "/sites/{host}/tokens" Admin, tenants => tokens::create(r).await;
        "siteTokenCreate", "Create a token that only deploys to one website",
        body::<CreateTokenRequest>(), json::<CreatedToken>(), errors(&[400, 409, 500, 503]);
    POST "/verify" Admin => verify::start(r).await;
        "verifyStart", "Hash the copies of pins, and repair damaged ones",
        parameters(&[VERIFY]), json::<Verification>(), errors(&[400, 404, 500, 503]);
    GET "/verify" Read => verify::progress(r).await;
        "verification", "Return the progress of the latest verification of the same pins",
        parameters(&[VERIFY]), json::<Verification>(), errors(&[400, 500, 503]);
    DELETE "/verify" Admin => verify::cancel(r).await;
        "verifyCancel", "End the verification of the same pins",
        parameters(&[VERIFY]), json::<Verification>(), errors(&[400, 500, 503]);
    GET "/sites" Read, tenants => sites::list(r).await;
        "sites", "List the websites", json::<Vec<SiteInfo>>(), errors(&[500]);
    GET "/sites/{host}" Read, tenants, sites => ok(&Sites::of(&r.cluster).get(r.path_parameter()).await?);
        "site", "Return a website with its health and its previews", json::<SiteInfo>(), errors(&[400, 404, 500]);
    POST "/sites/{host}" Pin, tenants, sites => sites::set(r).await;
        "siteSet", "Create a website or change its content", parameters(&[SITE_VERSION]),
        body::<SetSiteRequest>(), json::<SiteInfo>(), errors(&[400, 404, 409, 410, 500, 503]);
    DELETE "/sites/{host}" Admin, tenants => sites::remove(r).await;
        "siteRemove", "Remove a website",
        parameters(&[SITE_REMOVAL]), errors(&[400, 404, 409, 500, 503]);
    GET "/sites/{host}/versions" Read, tenants, sites => sites::history(r).await;
        "siteHistory", "List the versions of a website, the newest first",
        parameters(&[VERSIONS]), json::<Vec<VersionInfo>>(), errors(&[400, 404, 409, 500, 503]);
    POST "/sites/{host}/rollback" Pin, tenants, sites => sites::roll_back(r).await;
        "siteRollback", "Serve another version of a website",
        parameters(&[ROLLBACK]), json::<SiteInfo>(), errors(&[400, 404, 409, 410, 500, 503]);
    POST "/sites/{host}/previews/{name}" Pin, tenants, sites => sites::set_preview(r).await;
        "previewSet", "Serve content as a preview of a website", parameters(&[PREVIEW]),
        body::<SetSiteRequest>(), json::<PreviewInfo>(), errors(&[400, 404, 409, 410, 500, 503]);
    DELETE "/sites/{host}/previews/{name}" Pin, tenants, sites => sites::remove_preview(r).await;
        "previewRemove", "Remove a preview with its content", errors(&[400, 404, 409, 500, 503]);
    GET "/folders" Read, tenants => folders::list(r).await;
        "folders", "List the folders", parameters(&[READ]), json::<Vec<FolderInfo>>(), errors(&[400, 409, 500, 503]);
    GET "/folders/{name}" Read, tenants => folders::get(r).await;
        "folder", "Return a folder with its newest version", parameters(&[READ]), json::<FolderInfo>(),
        errors(&[400, 404, 409, 500, 503]);
    POST "/folders/{name}" Pin, tenants => folders::retain(r).await;
        "folderSet", "Change the retention of a folder", parameters(&[RETENTION]), json::<FolderInfo>(),
        errors(&[400, 404, 409, 500, 503]);
    DELETE "/folders/{name}" Admin, tenants => folders::remove(r).await;
        "folderRemove", "Remove a folder, and unpin its versions", errors(&[400, 404, 409, 500, 503]);
    GET "/folders/{name}/versions" Read, tenants => folders::history(r).await;
        "folderHistory", "List the versions of a folder, the newest first", parameters(&[VERSIONS, READ]),
        json::<Vec<VersionInfo>>(), errors(&[400, 404, 409, 500, 503]);
    GET "/folders/{name}/versions/{version}" Read, tenants => folders::version(r).await;
        "folderVersion", "Return the version with a number, of a day or a time, or `latest`", parameters(&[READ]),
        json::<VersionInfo>(), errors(&[400, 404, 409, 500, 503]);
    DELETE "/folders/{name}/versions/{version}" Pin, tenants => folders::remove_version(r).await;
        "folderVersionRemove", "Remove the version with a number, unless it is the newest one", errors(&[400, 404, 409, 500, 503]);
    GET "/folders/{name}/diff" Read, tenants => folders::diff(r).await;
        "folderDiff", "List the paths that differ between two versions", parameters(&[DIFF, READ]),
        lines::<PathChange>(), errors(&[400, 404, 409, 410, 500, 503]);
    POST "/files/restore" Pin, tenants => files::restore(r).await;
        "filesRestore", "Make a directory the root of the mutable files", parameters(&[CONTENT]), json::<PlacedFiles>(),
        errors(&[400, 404, 409, 410, 500, 503]);
    POST "/files/import" Pin, tenants => files::import(r).await;
        "filesImport", "Add the mutable files of another node", parameters(&[CONTENT]), json::<PlacedFiles>(),
        errors(&[400, 404, 409, 410, 500, 503]);
    GET "/add/profile" Read, tenants => ok(&UploadDefaults::new(r.cluster.cid_profile()));
        "addProfile", "Return the profile of uploads that name no options", json::<UploadDefaults>();
    POST "/upload-links" Pin, tenants => add::link::create(r).await;
        "uploadLinkCreate", "Sign a URL that permits one upload for the caller's tenant",
        body::<UploadLinkRequest>(), json::<UploadLink>(), errors(&[400, 409, 500, 503]);
    POST "/add/link" Read => add::link::add(r).await;
        "addWithLink", "Upload one file with a signed URL", parameters(&[LINK]),
        upload::<AddedOutput>(), json::<AddedOutput>(), position(), errors(&[400, 409, 410, 413, 429, 500, 503]);
    POST "/uploads" Pin, tenants, sites => uploads::start(r).await;
        "uploadStart", "Start or resume an upload that sends only the missing blocks",
        parameters(&[PIN, DEPLOY, FOLDER, RETENTION]), body::<UploadStart>(), json::<UploadLease>(),
        errors(&[400, 409, 412, 500, 503]);
    POST "/uploads/{id}/missing" Pin, tenants, sites => uploads::missing(r).await;
        "uploadMissing", "Return the positions of the blocks to send, among up to 4096 CIDs", body::<Vec<Cid>>(),
        json::<Vec<u32>>(), errors(&[400, 404, 409, 410, 500, 503]);
    POST "/uploads/{id}/blocks" Pin, tenants, sites => uploads::put(r).await;
        "uploadBlocks", "Send up to 3 MiB of blocks, as the sections of a CAR archive without its header", body_bytes(),
        errors(&[400, 404, 409, 410, 500, 503]);
    POST "/uploads/{id}/finish" Pin, tenants, sites => uploads::finish(r).await;
        "uploadFinish", "Check and pin the root; status 412 if blocks are missing", body::<UploadEnd>(),
        json::<UploadResult>(), position(), errors(&[400, 404, 409, 410, 412, 500, 503]);
    GET "/names" Read, tenants => ok(&r.cluster.names().list_with_pins().await?);
        "names", "List the IPNS names", json::<Vec<NameInfo>>(), errors(&[500]);
    POST "/names/{name}" Admin => names::keep(r).await;
        "nameKeep", "Keep a name alive whose owner signs the records",
        json::<NameInfo>(), errors(&[400, 404, 410, 500, 503]);
    DELETE "/names/{name}" Admin => names::forget(r).await;
        "nameRemove", "Stop keeping a name", errors(&[400, 404, 409, 500, 503]);
    POST "/names/{name}/publish" Pin, tenants => names::publish(r).await;
        "namePublish", "Point the name of a key to content",
        body::<PublishRequest>(), json::<NameInfo>(), errors(&[400, 404, 409, 410, 500, 503]);
    GET "/names/{name}/resolve" Read, tenants => names::resolve(r).await;
        "nameResolve", "Return the content of a name",
        json::<ResolvedName>(), errors(&[400, 404, 410, 500]);
    POST "/keys/{label}" Admin, tenants => names::add_key(r).await;
        "keyAdd", "Generate or import the key of a name",
        body::<PrivateKey>(), json::<NameInfo>(), errors(&[400, 404, 409, 500, 503]);
    POST "/keys/{label}/export" Admin, tenants => names::export_key(r).await;
        "keyExport", "Return a private key",
        json::<PrivateKey>(), errors(&[400, 404, 409, 500, 503]);
    POST "/keys/{label}/rename" Admin, tenants => names::rename_key(r).await;
        "keyRename", "Change the label of a key",
        body::<RenameKeyRequest>(), json::<NameInfo>(), errors(&[400, 404, 409, 500, 503]);
    DELETE "/keys/{label}" Admin, tenants => names::remove_key(r).await;
        "keyRemove", "Delete a key with its name",
        json::<NameInfo>(), errors(&[400, 404, 500, 503]);
    GET "/trash" Read, tenants => trash::list(r).await;
        "trash", "List removed pins, the newest first", parameters(&[TRASH, TRASH_LIST]),
        lines::<TrashEntry>(), errors(&[400, 500, 503]);
    GET "/trash/info" Read, tenants => trash::info(r).await;
        "trashInfo", "Return the size of the trash", parameters(&[READ]), json::<TrashInfo>(),
        errors(&[400, 409, 500, 503]);
    POST "/trash/restore" Pin, tenants => trash::restore(r).await;
        "trashRestore", "Bring back removed pins, and tell which content is still there",
        parameters(&[TRASH, TRASH_CHANGE]), lines::<TrashReport>(), errors(&[400, 500, 503]);
    POST "/trash/empty" Admin, tenants => trash::empty(r).await;
        "trashEmpty", "Give up removed pins", parameters(&[TRASH, TRASH_CHANGE]),
        lines::<TrashReport>(), errors(&[400, 500, 503]);
    GET "/synced" Read, tenants => pins::synced(r).await;
        "syncedPins", "List the pins of a synced list, with the options of the list",
        parameters(&[LIST]), lines::<Pin>(), errors(&[500, 503]);
    GET "/catalogs" Read => ok(&Catalogs::of(&r.cluster).list().await);
        "catalogs", "List the catalogs for followers", json::<Vec<CatalogInfo>>();
    POST "/catalogs/{name}" Admin => catalogs::create(r).await;
        "catalogCreate", "Publish a list of pins that anybody can follow", parameters(&[CATALOG]),
        body::<CatalogSettings>(), json::<CatalogInfo>(), errors(&[400, 404, 409, 500, 503]);
    DELETE "/catalogs/{name}" Admin => catalogs::remove(r).await;
        "catalogRemove", "Stop publishing a catalog", errors(&[400, 404, 409, 500, 503]);
    GET "/backup/all" Admin => backup::all(r).await;
        "backupAll", "Return all records, a summary and all pins as of one log index",
        lines::<backup::BackupLine>(), position(), errors(&[429, 500, 503]);
    POST "/backup/records" Admin => backup::restore(r).await;
        "restoreRecords", "Add the missing records of a backup",
        body::<RestoreRequest>(), json::<RestoreResult>(), errors(&[400, 500, 503]);
    POST "/backup/restores" Admin => backup::begin_restore(r).await;
        "restoreBegin", "Let the overview warn until a restore has ended",
        body::<RestoreStart>(), errors(&[400, 409, 500, 503]);
    DELETE "/backup/restores" Admin => backup::end_restores(r).await;
        "restoreEnd", "End the warning of unfinished restores",
        parameters(&[RESTORES]), errors(&[400, 409, 500, 503]);
    GET "/backup/names" Admin => names::backup(&r);
        "backupNames", "Return all names with their encrypted keys",
        json::<Vec<ExportedName>>(), errors(&[503]);
    POST "/backup/names" Admin => names::restore(r).await;
        "restoreName", "Add a name of a backup",
        body::<ExportedName>(), errors(&[400, 409, 500, 503]);
    GET "/denylist" Read => denylist::list(r).await;
        "denylist", "List the rules for refused content",
        json::<DenylistInfo>(), errors(&[500, 503]);
    GET "/denylist/check" Read => denylist::check(r).await;
        "denyCheck", "Return the list that denies content",
        parameters(&[CONTENT]), json::<DenyCheck>(), errors(&[400, 504]);
    POST "/denylist/add" Admin => denylist::set(r, true).await;
        "denyAdd", "Refuse content on all peers", parameters(&[DENY]),
        body::<DenyRequest>(), json::<DenyResult>(), errors(&[400, 500, 503]);
    POST "/denylist/remove" Admin => denylist::set(r, false).await;
        "denyRemove", "Remove rules of the cluster",
        body::<DenyRequest>(), json::<DenyResult>(), errors(&[400, 500, 503]);
    POST "/add" Pin, like_go, tenants, sites => add::add(r).await;
        "add", "Upload content and pin it",
        parameters(&[PIN, UPLOAD, DEPLOY, FOLDER, RETENTION]), upload::<AddedOutput>(), errors(&[400, 500, 503]);
    GET "/allocations" Read, like_go, tenants => pins::list_allocations(r).await;
        "allocations", "List all pins", parameters(&[ALLOCATIONS, SIZE, SELECTION, READ]),
        lines::<SizedPin>(), position(), errors(&[400, 409, 500, 503]);
    GET "/allocations/{hash}" Read, like_go, tenants, sites => pins::allocation(r).await;
        "allocation", "Return a pin",
        parameters(&[NAMES, SIZE, READ]), json::<SizedPin>(), position(), errors(&[400, 404, 409, 500, 503]);
    GET "/pins" Read, like_go, tenants => pins::list(r).await;
        "statusAll", "Return the status of all pins on all peers",
        parameters(&[STATUS, DETAILS, SELECTION, ORDER, LOCAL, READ]),
        lines::<ListedPin>(), position(), errors(&[400, 409, 500, 503]);
    POST "/pins" Pin, tenants => bulk::change_pins(r).await;
        "pinBulk", "Pin and unpin many CIDs", parameters(&[BULK, LIST, KEEP_RULES, ONLY_NAME, PIN]),
        body_lines::<BulkLine>(), json::<BulkResult>(), position(), errors(&[400, 500, 503]);
    GET "/backup" Admin => backup::pins(r).await;
        "backup", "Return all pins as of one log index", parameters(&[READ]),
        lines::<ExportedPin>(), position(), errors(&[400, 409, 429, 500, 503]);
    POST "/pins/{hash}/recover" Pin, like_go => pins::recover(r).await;
        "recover", "Retry a failed pin, and hash its copies",
        parameters(&[LOCAL]), json::<GlobalPinInfo>(), errors(&[400, 404, 500, 503]);
    POST "/pins/recover" Pin, like_go => pins::recover_all(r).await;
        "recoverAll", "Retry all failed pins",
        parameters(&[LOCAL]), lines::<GlobalPinInfo>(), errors(&[500, 503]);
    GET "/pins/{hash}" Read, like_go, tenants => pins::status(r).await;
        "status", "Return the status of a CID on all peers", parameters(&[LOCAL, READ]),
        json::<GlobalPinInfo>(), position(), errors(&[400, 404, 409, 500, 503]);
    POST "/pins/{hash}/options" Pin, tenants => pins::edit(r).await;
        "pinSet", "Change only the named options of a pin", parameters(&[EDITED_NAME]), body::<PinChanges>(),
        json::<Pin>(), position(), errors(&[400, 404, 409, 410, 500, 503]);
    GET "/pins/{hash}/explain" Read => pins::explain(r).await;
        "explain", "Explain why a pin is not replicated", parameters(&[READ]),
        json::<PinExplanation>(), position(), errors(&[400, 404, 409, 410, 500, 503]);
    GET "/pins/{hash}/claims" Read => lists::claims(r).await;
        "claims", "List the owners that keep a pin, and how their claims end",
        parameters(&[PAGE, READ]),
        lines::<ClaimInfo>(), position(), errors(&[400, 404, 409, 410, 500, 503]);
    POST "/pins/{hash}" Pin, like_go, tenants => pins::pin(r).await;
        "pin", "Pin a CID",
        parameters(&[PIN, KEEP_RULES]), json::<Pin>(), position(), errors(&[400, 404, 410, 500, 503]);
    POST "/pins/{namespace}/{path}" Pin, like_go, tenants => pins::pin_path(r).await;
        "pinPath", "Resolve an IPFS path and pin the result",
        parameters(&[PIN, KEEP_RULES]), json::<Pin>(), position(), errors(&[400, 404, 410, 500, 503]);
    DELETE "/pins/{hash}" Pin, like_go, tenants => pins::unpin(r).await;
        "unpin", "Unpin a CID; status 409 if only other owners have claims", parameters(&[ONLY_NAME, UNPINNED_NAME]),
        json::<UnpinnedPin>(), position(), errors(&[400, 404, 409, 500, 503]);
    DELETE "/pins/{namespace}/{path}" Pin, like_go, tenants => pins::unpin_path(r).await;
        "unpinPath", "Resolve an IPFS path and unpin the result", parameters(&[ONLY_NAME, UNPINNED_NAME]),
        json::<UnpinnedPin>(), position(), errors(&[400, 404, 409, 500, 503]);
    GET "/ipfs/extra-pins" Admin => pins::list_extra(r).await;
        "extraPins", "List the pins of the peer's IPFS node that the cluster does not assign to it",
        lines::<ExtraPin>(), errors(&[400, 500, 503]);
    DELETE "/ipfs/extra-pins/{hash}" Admin => pins::unpin_extra(r).await;
        "extraPinRemove", "Remove such a pin from the IPFS node", errors(&[400, 500, 503]);
    GET "/copies" Read, tenants, sites => pins::copies(r).await;
        "copies", "Wait until pins have enough copies", parameters(&[COPIES, READ]),
        lines::<PinCopies>(), position(), errors(&[400, 404, 409, 500, 503]);
    POST "/ipfs/gc" Admin, like_go => pins::collect_garbage(r).await;
        "repoGc", "Collect garbage on the IPFS nodes",
        parameters(&[LOCAL]), json::<RepoGc>(), errors(&[500, 503]);
    GET "/ipfs/stat" Read, tenants => content::stat(r).await;
        "contentStat", "Describe a file or directory",
        parameters(&[CONTENT]), json::<ContentEntry>(), errors(&[400, 404, 410, 500, 503]);
    GET "/ipfs/ls" Read, tenants => content::list(r).await;
        "contentList", "List the entries of a directory",
        parameters(&[CONTENT]), lines::<ContentEntry>(), errors(&[400, 404, 410, 500, 503]);
    GET "/ipfs/cat" Read, tenants => content::read(r).await;
        "contentRead", "Return the content of a file",
        parameters(&[CONTENT]), content("application/octet-stream"),
        errors(&[400, 404, 410, 500, 503]);
    POST "/ipfs/blocks" Read => blocks::read(r).await;
        "blocks", "Return the blocks of up to 4096 CIDs, each in a frame",
        body::<Vec<Cid>>(), content("application/octet-stream"), errors(&[400]);
    GET "/overview" Read => health::overview(r).await;
        "overview", "Return the state of the cluster and its problems",
        json::<Overview>(), errors(&[500, 503]);
    GET "/overview/history" Read => ok(&r.cluster.overview_history());
        "overviewHistory", "Return figures of the last hour since the start of the peer, the oldest first",
        json::<Vec<OverviewSample>>();
    GET "/health/live" Read => Ok(health::live(&r.cluster));
        "healthLive", "Check whether the peer needs a restart",
        json::<PeerHealth>(), reports_failure();
    GET "/health/ready" Read => health::ready(&r.cluster, &r.query);
        "healthReady", "Check whether the peer serves requests",
        parameters(&[READY]), json::<PeerHealth>(), reports_failure(), errors(&[400]);
    GET "/health/cluster" Read => Ok(health::cluster(r).await);
        "healthCluster", "Check whether the cluster has a critical problem",
        json::<ClusterHealth>(), reports_failure();
    POST "/health/notify" Admin => ok(&r.cluster.test_notifications().await?);
        "healthNotify", "Send a test to the URLs for notifications, and list their keys",
        json::<Vec<String>>(), errors(&[400, 503]);
    GET "/health/graph" Read, like_go => ok(&r.cluster.graph().await);
        "graph", "Return the connections between all peers", json::<ConnectGraph>();
    GET "/health/alerts" Read, like_go => ok(&r.cluster.alerts().await);
        "alerts", "List alerts, newest first", json::<Vec<Alert>>();
    GET "/health/bandwidth" Read, like_go => ok(&r.cluster.bandwidth());
        "bandwidth", "Return the traffic between peers by protocol", json::<Bandwidth>();
    GET "/monitor/metrics/{name}" Read, like_go => ok(&r.cluster.metrics(r.path_parameter()));
        "metrics", "Return the latest values of a metric on all peers", json::<Vec<Metric>>();
    GET "/monitor/metrics" Read, like_go => ok(&r.cluster.metric_names());
        "metricNames", "List the names of the metrics", json::<Vec<String>>();
    POST "/token" Admin, like_go => issue_token(&r);
        "token", "Return a token that replaces the password", json::<Token>();
    GET "/repair" Read => ok(&r.cluster.repair_status().await?);
        "repair", "Return the progress of the repair", json::<RepairReport>(), errors(&[500, 503]);
    POST "/repair/pause" Admin => maintenance::pause_repair(r).await;
        "repairPause", "Pause the repair",
        parameters(&[PAUSE]), json::<RepairReport>(), errors(&[400, 500, 503]);
    POST "/repair/resume" Admin => maintenance::resume_repair(r).await;
        "repairResume", "Resume the repair",
        parameters(&[RESUME]), json::<RepairReport>(), errors(&[400, 500, 503]);
    GET "/announcements" Read => ok(&r.cluster.announcements().await?);
        "announcements", "Return the progress of the announcements on the public IPFS network",
        json::<Announcements>(), errors(&[500, 503]);
    GET "/balance" Read => ok(&r.cluster.balance_status().await?);
        "balance", "Return the progress of the balance",
        json::<BalanceReport>(), errors(&[500, 503]);
    GET "/balance/plan" Read => ok(&r.cluster.balance_plan().await?);
        "balancePlan", "Compute the effects of a balance",
        json::<BalancePlan>(), errors(&[500, 503]);
    POST "/balance/start" Admin => maintenance::set_balance(r, true).await;
        "balanceStart", "Move pins from full peers to empty peers",
        json::<BalanceReport>(), errors(&[400, 500, 503]);
    POST "/balance/cancel" Admin => maintenance::set_balance(r, false).await;
        "balanceCancel", "End the balance", json::<BalanceReport>(), errors(&[400, 500, 503]);
    GET "/events" Read => events::list(r).await;
        "events", "Return events, the oldest first",
        parameters(&[EVENTS, READ]), lines::<Event>(), errors(&[400, 409, 410, 429, 500, 503]);
    GET "/metrics" Read => prometheus_metrics(&r.metrics);
        "prometheus", "Return the metrics of the peer for Prometheus",
        content(METRICS_TYPE), errors(&[500]);
    GET "/console" Read => console::page(&r);
        "console", "Return the page of the web console", content("text/html; charset=utf-8");
    GET "/console/{file}" Read => console::asset(&r);
        "consoleFile", "Return a script, style or image of the web console",
        content("*/*"), errors(&[404]);
    GET "/openapi.json" Read, tenants => ok(&openapi::document(ROUTES));
        "openapi", "Return this document", json::<Map<String, Value>>();
    GET "/health" Read, like_go => Ok(response::empty(StatusCode::NO_CONTENT));
        "health", "Check whether the peer responds";
};

/// Response with a token for `Authorization: Bearer`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Token {
    /// JSON Web Token. It is valid until the password changes.
    token: String,
}

/// Returns a token for the user.
pub(super) fn issue_token(request: &ApiRequest) -> Result<Response, ApiError> {
    let user = request.user.as_deref();
    match user.and_then(|user| request.users.issue_token(user)) {
        Some(token) => ok(&Token { token }),
        None => {
            let message = "unauthorized".to_owned();
            Err(ApiError::new(StatusCode::UNAUTHORIZED, message))
        }
    }
}

/// Returns all metrics in the format of Prometheus.
pub(crate) fn prometheus_metrics(metrics: &Metrics) -> Result<Response, ApiError> {
    let text = metrics.to_text().map_err(ApiError::internal)?;
    let content_type = HeaderValue::from_static(METRICS_TYPE);
    Ok(response::typed(
        StatusCode::OK,
        content_type,
        full_body(text),
    ))
}

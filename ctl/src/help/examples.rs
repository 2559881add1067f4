//! Examples in the help of each command.

/// Command lines without the name of the program, by the path of their command. Two spaces start a description.
#[rustfmt::skip]
pub(super) const EXAMPLES: &[(&str, &str)] = &[
    ("", "\
add -r photos                    Store a directory
pin ls                           List what is stored
get photos -o copy               Get it back
overview                         Show the peers and their problems
help folder save                 Show all flags of a command"),
    ("add", "\
add report.pdf                              Store a file
add -r --hidden --replication 3 photos      Store a directory on three peers
add --expire-in 30d --metadata by=anna a.zip"),
    ("folder", "folder save /srv/photos photos\nfolder history photos"),
    ("folder save", "\
folder save --keep-within 30d /srv/photos photos   Store the next version
get photos@2026-01-27/trips/rome.jpg               Get a file of that day"),
    ("folder ls", "folder ls"),
    ("folder history", "folder history photos"),
    ("folder diff", "folder diff photos        Show what the newest version has changed\nfolder diff photos 9 12"),
    ("folder set", "folder set --keep 10 --keep-within 30d photos"),
    ("folder rm", "folder rm photos@3"),
    ("ls", "ls photos/trips\nls CID"),
    ("get", "get report.pdf\nget photos@12/trips -o trips"),
    ("cat", "cat photos/notes.txt\ncat CID"),
    ("pin", "pin ls\npin add CID\npin rm report.pdf"),
    ("pin add", "pin add --wait --name survey CID\npin add --from cids.txt --replication 2"),
    ("pin rm", "pin rm report.pdf\npin rm --from cids.txt --dry-run"),
    ("pin update", "pin update OLD_CID NEW_CID"),
    ("pin set", "\
pin set --replication 3 report.pdf
pin set --no-expiry --metadata year=2026 CID
pin set --replication 2 --where-name example.org    All versions of a site"),
    ("pin ls", "pin ls\npin ls --name 'report*'\npin ls --json | jq .cid"),
    ("pin sync", "\
pin sync pins.txt                  Show the changes, and ask before making them
pin sync --prune --yes pins.txt    Also unpin removed lines, without asking"),
    ("pin explain", "pin explain report.pdf"),
    ("trash", "trash ls\ntrash restore CID"),
    ("trash ls", "trash ls --since 2h"),
    ("trash restore", "trash restore CID\ntrash restore --since 1h\ntrash restore --name 'photos*'"),
    ("trash empty", "trash empty CID\ntrash empty --until 24h"),
    ("files", "files restore ipfs-files@12"),
    ("files restore", "files restore ipfs-files@12"),
    ("files import", "files import CID"),
    ("overview", "overview --watch\noverview --check    Exit with 4 if the cluster has a problem"),
    ("status", "status report.pdf\nstatus --failing"),
    ("events", "events --since 24h\nevents --follow --type peer"),
    ("verify", "verify --wait\nverify --wait report.pdf"),
    ("health", "health ready"),
    ("health graph", "health graph | dot -Tsvg"),
    ("health metrics", "health metrics freespace"),
    ("health alerts", "health alerts"),
    ("health bandwidth", "health bandwidth"),
    ("health notify", "health notify"),
    ("health ready", "health ready --wait --wait-timeout 5m"),
    ("announcements", "announcements"),
    ("id", "id"),
    ("version", "version"),
    ("backup", "\
backup --content /mnt/copy                 Save everything, or add what is new
backup --content --name 'photos*' photos   Save some pins with their content
backup --check /mnt/copy                   Verify a backup without a cluster
backup pins.ndjson                         Save the list of pins, without content"),
    ("restore", "\
restore /mnt/copy                      Bring everything back
restore --only-name photos /mnt/copy   Bring back one pin or folder
restore --dry-run pins.ndjson          Show what a list of pins would add
restore --abandon                      Do without the rest of a restore"),
    ("export", "export /mnt/copy"),
    ("import", "\
import https://pins.example.org/psa    Import from a Pinning Service API
import http://127.0.0.1:5001           Import the pins of a Kubo node
import http://old.example.org:9094     Import the pins of another cluster
import --wait page-*.json              Import files and wait for the copies
import --wait *.car                    Import the content of CAR files"),
    ("peers", "peers ls\npeers rm peer3 --wait"),
    ("peers ls", "peers ls"),
    ("peers rm", "peers rm peer3 --dry-run\npeers rm peer3 --wait"),
    ("peers cordon", "peers cordon peer2 --for 30m    Prepare a restart"),
    ("peers uncordon", "peers uncordon peer2"),
    ("peers drain", "peers drain peer2 --wait"),
    ("peers balance", "peers balance --dry-run\npeers balance --wait"),
    ("repair", "repair status"),
    ("repair status", "repair status"),
    ("repair pause", "repair pause --for 1h"),
    ("repair resume", "repair resume"),
    ("recover", "recover\nrecover report.pdf"),
    ("ipfs", "ipfs gc"),
    ("ipfs gc", "ipfs gc"),
    ("ipfs extra-pins", "ipfs extra-pins\nipfs extra-pins --unpin"),
    ("bench", "bench --duration 10s"),
    ("site", "site deploy ./public example.org"),
    ("site deploy", "site deploy ./public example.org\nsite deploy --preview draft ./public example.org"),
    ("site set", "site set www.example.org /ipns/example.org"),
    ("site ls", "site ls"),
    ("site history", "site history example.org"),
    ("site rollback", "site rollback example.org"),
    ("site rm", "site rm --unpin example.org"),
    ("name", "name publish --key blog CID"),
    ("name publish", "name publish --key blog CID"),
    ("name resolve", "name resolve NAME"),
    ("name keep", "name keep NAME"),
    ("name ls", "name ls"),
    ("name rm", "name rm NAME"),
    ("key", "key gen blog"),
    ("key gen", "key gen blog"),
    ("key import", "key import blog blog.key"),
    ("key export", "key export blog -o blog.key"),
    ("key ls", "key ls"),
    ("key rename", "key rename blog diary"),
    ("key rm", "key rm blog"),
    ("catalog", "catalog create archive --all"),
    ("catalog create", "catalog create archive --all\ncatalog create maps --name 'map-*'"),
    ("catalog ls", "catalog ls"),
    ("catalog rm", "catalog rm archive"),
    ("deny", "deny add CID"),
    ("deny add", "deny add --note case-17 https://example.org/ipfs/CID/file"),
    ("deny ls", "deny ls"),
    ("deny check", "deny check /ipfs/CID/file"),
    ("deny rm", "deny rm CID"),
    ("tenant", "tenant create alice --max-size 50GB"),
    ("tenant create", "tenant create alice --max-size 50GB"),
    ("tenant set", "tenant set alice --max-size 100GB"),
    ("tenant ls", "tenant ls"),
    ("tenant show", "tenant show alice"),
    ("tenant rm", "tenant rm alice"),
    ("token", "token create nightly --scope pin"),
    ("token create", "token create nightly --scope pin --expire-in 30d\ntoken create laptop --scope admin --tenant alice"),
    ("token ls", "token ls"),
    ("token revoke", "token revoke nightly"),
    ("connection", "connection save --host https://cluster.example.org:9094"),
    ("connection save", "\
connection save --host https://cluster.example.org:9094
connection save --host /ip4/192.0.2.1/tcp/9096/p2p/PEER_ID"),
    ("connection show", "connection show"),
    ("connection rm", "connection rm"),
    ("completion", "completion bash > /etc/bash_completion.d/ipfs-cluster-ctl"),
    ("man", "man | man -l -"),
];

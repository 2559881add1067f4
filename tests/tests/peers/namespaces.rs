//! Small Internet in network namespaces, with routers that translate addresses. No packet can leave it.

use std::{
    ffi::OsStr,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU8, Ordering},
};

use ipfs_cluster_tests::util::repository;

/// File that `tests/peers/install` creates if this user can have namespaces with nftables, and Kubo.
pub(crate) const NAMESPACES: &str = "target/peers/namespaces";
pub(crate) const UPNP: &str = "target/peers/upnp/usr/sbin/miniupnpd";

/// Rules of a router at home. Nothing from outside passes, unless it responds or UPnP permits it.
const ROUTER_RULES: &str = "table inet filter {
    chain input { type filter hook input priority 0; iifname wan drop; }
    chain forward { type filter hook forward priority 0; }
    chain miniupnpd { }
    chain prerouting_miniupnpd { }
    chain postrouting_miniupnpd { }
    chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
    chain postrouting { type nat hook postrouting priority 100; oifname wan masquerade; }
}";

/// Process that ends with the value.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Network namespace.
pub(crate) struct Host {
    holder: Process,
    /// Public IP address of the host, or of its router.
    pub(crate) ip: String,
    router: Option<Box<Self>>,
}

impl Host {
    /// Creates a namespace with a command that ends in `unshare`.
    fn create(mut unshare: Command, ip: String) -> Self {
        unshare.args(["--net", "sh", "-c", "ip link set lo up && echo && exec cat"]);
        let spawned = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut holder = Process(spawned.unwrap());
        let mut ready = BufReader::new(holder.0.stdout.take().unwrap());
        assert_eq!(ready.read_line(&mut String::new()).unwrap(), 1);
        let router = None;
        Self { holder, ip, router }
    }

    /// Returns a command that runs on this host, without the variables of the test.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.args(["--user", "--net", "--preserve-credentials", "--target"]);
        command.arg(self.holder.0.id().to_string()).arg(program);
        command.stdin(Stdio::null());
        command
    }

    fn run(&self, script: &str) {
        let output = self.command("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// Creates a host, and a cable from its interface `wan` to a new interface of this host.
    fn attach(&self, interface: &str, ip: String, address: &str) -> Self {
        let host = Self::create(self.command("unshare"), ip);
        let pid = host.holder.0.id();
        self.run(&format!(
            "ip link add {interface} up type veth peer name wan netns {pid}"
        ));
        host.run(&format!(
            "ip address add {address} dev wan; ip link set wan up"
        ));
        host
    }

    /// Lets the router of this host accept requests of UPnP.
    pub(crate) fn start_upnp(&self, dir: &Path) -> Process {
        let config = "ext_ifname=wan\nlistening_ip=lan\nenable_upnp=yes\nsecure_mode=yes\n\
                      uuid=00000000-0000-0000-0000-000000000001\n";
        std::fs::write(dir.join("upnp.conf"), config).unwrap();
        let mut daemon = self
            .router
            .as_ref()
            .unwrap()
            .command(repository().join(UPNP));
        daemon
            .args(["-d", "-f", "upnp.conf", "-P", "upnp.pid"])
            .current_dir(dir);
        Process(daemon.stderr(Stdio::null()).spawn().unwrap())
    }
}

/// Network in which each public host has its own /16, because Kubo limits the servers of one range.
pub(crate) struct Internet {
    switch: Host,
    hosts: AtomicU8,
}

impl Internet {
    pub(crate) fn new() -> Self {
        let mut unshare = Command::new("unshare");
        unshare.arg("--map-root-user");
        unshare.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        let switch = Host::create(unshare, String::new());
        switch.run("ip link add switch up type bridge");
        let hosts = AtomicU8::new(1);
        Self { switch, hosts }
    }

    pub(crate) fn public_host(&self) -> Host {
        let n = self.hosts.fetch_add(1, Ordering::Relaxed);
        let (port, ip) = (format!("port{n}"), format!("45.{n}.0.1"));
        let host = self.switch.attach(&port, ip.clone(), &format!("{ip}/8"));
        self.switch
            .run(&format!("ip link set {port} master switch"));
        host
    }

    pub(crate) fn host_behind_nat(&self) -> Host {
        let router = self.public_host();
        let mut host = router.attach("lan", router.ip.clone(), "192.168.1.2/24");
        router.run(&format!(
            "ip address add 192.168.1.1/24 dev lan; echo 1 > /proc/sys/net/ipv4/ip_forward; \
             echo '{ROUTER_RULES}' | nft -f -"
        ));
        host.run("ip route add default via 192.168.1.1");
        host.router = Some(Box::new(router));
        host
    }
}

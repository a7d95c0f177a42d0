//! A RabbitMQ cluster of the tests' own, with a proxy on every link between two nodes.
//!
//! A node asks its port mapper (epmd) where its peers listen. Each node has a mapper of its own here, in which the
//! peers' names are registered with the proxies' ports. So a partition needs no firewall.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use super::proxy::Proxy;
use super::rabbit::{ROOT_VARIABLE, Rabbit, RabbitOptions};
use super::root::Root;
use super::server::{Server, free_port, retry_lost_ports};
use super::wait::wait_until;

const DEADLINE: Duration = Duration::from_secs(180);

/// The nodes give up on a silent peer after about this many seconds, unless the variable of this name overrides it.
const NET_TICKTIME: u32 = 10;

/// Running nodes. They end on drop.
pub struct Nodes {
    pub all: Vec<Rabbit>,
    links: Vec<Link>,
    mappers: Vec<Mapper>,
}

/// The proxied link on which one node connects to another.
struct Link {
    ends: [usize; 2],
    proxy: Proxy,
    /// The mapper forgets a name when this connection ends.
    registration: TcpStream,
}

/// A port mapper that outlives its node.
struct Mapper {
    server: Server,
    port: u16,
}

impl Nodes {
    /// Starts `count` nodes and joins them into a cluster. A single node is a plain broker.
    pub fn start(count: usize) -> Nodes {
        if count == 1 {
            return Nodes {
                all: vec![Rabbit::start(&RabbitOptions::default())],
                links: vec![],
                mappers: vec![],
            };
        }
        let tick = std::env::var("NET_TICKTIME").unwrap_or_else(|_| NET_TICKTIME.to_string());
        let options = RabbitOptions {
            plugins: false,
            config: vec![
                format!("net_ticktime = {tick}"),
                "cluster_name = tests".into(),
                "cluster_partition_handling = pause_minority".into(),
            ],
            files: vec![(".erlang.cookie".into(), ulid::Ulid::generate().to_string())],
        };
        let mappers: Vec<Mapper> = (0..count).map(|_| Mapper::start()).collect();
        let all: Vec<Rabbit> = thread::scope(|scope| {
            let starts =
                mappers.iter().map(|it| scope.spawn(|| Rabbit::try_start_at(Some(it.port), &options)));
            starts.collect::<Vec<_>>().into_iter().map(|start| start.join().unwrap().unwrap()).collect()
        });
        let mut links = Vec::new();
        for (from, mapper) in mappers.iter().enumerate() {
            for (to, peer) in all.iter().enumerate().filter(|(to, _)| *to != from) {
                let proxy = Proxy::to(peer.distribution_port());
                let registration = mapper.register(&peer.node(), proxy.port()).expect("epmd takes a name");
                links.push(Link { ends: [from, to], proxy, registration });
            }
        }
        for node in &all[1..] {
            node.ctl(&["stop_app"]);
            node.ctl(&["join_cluster", &all[0].node()]);
            node.ctl(&["start_app"]);
        }
        let nodes = Nodes { all, links, mappers };
        nodes.wait_until_whole();
        nodes
    }

    /// Cuts a node off from its peers until `heal`, and waits until the node has noticed. Clients still reach it.
    pub fn cut_off(&self, node: usize) {
        let links = || self.links.iter().filter(|link| link.ends.contains(&node));
        links().for_each(|link| link.proxy.refuse(true));
        links().for_each(|link| link.proxy.reset());
        wait_for(&self.all[node], "nodes() == [].");
    }

    pub fn heal(&self) {
        self.links.iter().for_each(|link| link.proxy.heal());
    }

    /// Waits until every node runs and is connected to all others.
    pub fn wait_until_whole(&self) {
        let whole = format!("rabbit:is_running() andalso length(nodes()) == {}.", self.all.len() - 1);
        self.all.iter().for_each(|node| wait_for(node, &whole));
    }
}

fn wait_for(node: &Rabbit, condition: &str) {
    wait_until(&format!("{condition} on {}", node.node()), DEADLINE, || {
        // The pause is long, because each check starts a program.
        thread::sleep(Duration::from_millis(300));
        node.try_eval(condition).ok().filter(|value| value == "true")
    });
}

impl Mapper {
    fn start() -> Mapper {
        let root = Root::given_by(ROOT_VARIABLE);
        let folder =
            root.find("/usr/lib/erlang", "erts-", "bin", "epmd").expect("no epmd; run: make prepare");
        let started = retry_lost_ports(|| {
            let (mut server, port) = (Server::new("epmd", ""), free_port());
            let mut command = root.command(folder.join("epmd"));
            command.args(["-d", "-d", "-address", "127.0.0.1", "-port", &port.to_string()]);
            server.start(command, "entering the main select() loop")?;
            Ok(Mapper { server, port })
        });
        started.unwrap_or_else(|message| panic!("{message}"))
    }

    /// Sends `ALIVE2_REQ` of Erlang's distribution protocol.
    fn register(&self, node: &str, port: u16) -> io::Result<TcpStream> {
        let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
        let name = node.split('@').next().unwrap_or(node);
        // These bytes mean a normal node, over TCP, with protocol versions 6 down to 5.
        let kind = [77, 0, 0, 6, 0, 5];
        let request = [&[120][..], &port.to_be_bytes(), &kind, &sized(name.as_bytes()), &sized(&[])].concat();
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.write_all(&sized(&request))?;
        let mut answer = [0; 2];
        stream.read_exact(&mut answer)?;
        if answer[1] == 0 { Ok(stream) } else { Err(io::Error::other(format!("{name} is taken"))) }
    }
}

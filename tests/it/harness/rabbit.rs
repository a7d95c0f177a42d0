//! A RabbitMQ broker of the tests' own.

use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use super::root::Root;
use super::server::{Failure, Server, free_port, retry_lost_ports, write_private};

/// Names a folder with the `/usr` of another Debian release, whose RabbitMQ is then taken.
pub(super) const ROOT_VARIABLE: &str = "OUTBOXD_TEST_RABBITMQ_ROOT";

const READY: &str = "Server startup complete";

const STOP_DEADLINE: Duration = Duration::from_secs(60);

/// How a broker differs from the default one.
#[derive(Clone, Default)]
pub struct RabbitOptions {
    /// Lines for `rabbitmq.conf`. In them, `{folder}` stands for the broker's private folder.
    pub config: Vec<String>,
    /// Files for the private folder, as name and text, such as certificates.
    pub files: Vec<(String, String)>,
    /// Whether a test will enable plugins.
    pub plugins: bool,
}

/// A running RabbitMQ broker. It ends, and its data is removed, on drop.
pub struct Rabbit {
    server: Server,
    root: Root,
    scripts: PathBuf,
    ports: Ports,
    /// Folders that Erlang searches first for a module.
    code_path: Vec<PathBuf>,
}

/// The ports of one broker. Each broker has its own port mapper too, because a shared one would outlive it.
struct Ports {
    amqp: u16,
    distribution: u16,
    mapper: u16,
}

impl Rabbit {
    /// Starts a broker. It takes several seconds, most of them for loading code.
    ///
    /// # Panics
    /// Panics when the broker is not installed or does not start.
    pub fn start(options: &RabbitOptions) -> Rabbit {
        Rabbit::try_start(options).unwrap_or_else(|message| panic!("{message}"))
    }

    pub(super) fn try_start(options: &RabbitOptions) -> Result<Rabbit, String> {
        Rabbit::try_start_at(None, options)
    }

    /// `mapper` is the port of a port mapper that runs already. Without one, the broker starts its own.
    pub(super) fn try_start_at(mapper: Option<u16>, options: &RabbitOptions) -> Result<Rabbit, String> {
        let root = Root::given_by(ROOT_VARIABLE);
        // RabbitMQ's own scripts. The ones in PATH on Debian are wrappers that change the user.
        let scripts = root
            .find("/usr/lib/rabbitmq/lib", "rabbitmq_server-", "sbin", "rabbitmq-server")
            .ok_or("the RabbitMQ broker is not installed; run: make prepare")?;
        retry_lost_ports(|| {
            let mapper = mapper.unwrap_or_else(free_port);
            let ports = Ports { amqp: free_port(), distribution: free_port(), mapper };
            let server = Server::new("RabbitMQ", "");
            init(&server, &ports, options)
                .map_err(|error| Failure::Other(format!("cannot configure RabbitMQ: {error}")))?;
            let mut rabbit =
                Rabbit { server, root: root.clone(), scripts: scripts.clone(), ports, code_path: Vec::new() };
            if !options.plugins {
                rabbit
                    .shorten_start()
                    .map_err(|error| Failure::Other(format!("cannot link a plugin: {error}")))?;
            }
            rabbit.run()?;
            Ok(rabbit)
        })
    }

    /// RabbitMQ 3 spends a third of its start on searching the folders of disabled plugins, once for each module.
    fn shorten_start(&mut self) -> io::Result<()> {
        let plugins = self.scripts.with_file_name("plugins").display().to_string();
        let Some(rabbit) = self.root.newest(&plugins, "rabbit-3.", "", "ebin/rabbit.app") else {
            return Ok(());
        };
        let own = self.folder().join("plugins");
        fs::create_dir(&own)?;
        symlink(&rabbit, own.join(rabbit.file_name().unwrap()))?;
        for parent in [&plugins, "/usr/lib/erlang/lib"] {
            for name in ["rabbit", "rabbit_common", "ra", "stdlib", "kernel", "mnesia", "compiler", "ssl"] {
                let found = self.root.newest(parent, &format!("{name}-"), "ebin", &format!("{name}.app"));
                self.code_path.extend(found);
            }
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), Failure> {
        let mut command = self.command("rabbitmq-server");
        // With this variable the script executes the broker instead of waiting for it, so that the child process is the
        // broker itself. The script then omits `-noinput`, so it is passed here.
        command.env("RABBITMQ_ALLOW_INPUT", "1").arg("-noinput");
        if !self.code_path.is_empty() {
            command
                .env("RABBITMQ_PLUGINS_DIR", self.folder().join("plugins"))
                .arg("-pa")
                .args(&self.code_path);
        }
        self.server.start(command, READY)
    }

    pub fn port(&self) -> u16 {
        self.ports.amqp
    }

    pub(super) fn distribution_port(&self) -> u16 {
        self.ports.distribution
    }

    /// The URL of the default virtual host, for the default user.
    pub fn url(&self) -> String {
        format!("amqp://guest:guest@127.0.0.1:{}/%2F", self.ports.amqp)
    }

    /// The Erlang node's name.
    pub fn node(&self) -> String {
        format!("{}@localhost", self.server.guard().mark())
    }

    pub fn folder(&self) -> &Path {
        self.server.folder()
    }

    pub fn log_path(&self) -> PathBuf {
        self.server.log_path()
    }

    /// Runs `rabbitmqctl` against this broker and returns what it printed. It takes about half a second.
    ///
    /// # Panics
    /// Panics when the command fails.
    pub fn ctl(&self, arguments: &[&str]) -> String {
        self.tool("rabbitmqctl", arguments)
    }

    /// Works like [`Rabbit::ctl`] for any of RabbitMQ's tools, such as `rabbitmq-plugins`.
    pub fn tool(&self, tool: &str, arguments: &[&str]) -> String {
        self.try_tool(tool, arguments).unwrap_or_else(|text| panic!("{tool} {arguments:?} failed: {text}"))
    }

    /// Runs `rabbitmq-upgrade` with a command such as `drain` or `revive`.
    pub fn upgrade(&self, command: &str) {
        let done = self.try_tool("rabbitmq-upgrade", &[command]);
        done.unwrap_or_else(|text| panic!("rabbitmq-upgrade {command} failed: {text}"));
    }

    fn try_tool(&self, tool: &str, arguments: &[&str]) -> Result<String, String> {
        let mut command = self.command(tool);
        self.server.guard().adopt(&mut command);
        let output = command.arg("--quiet").args(arguments).stdin(Stdio::null()).output();
        let output = output.unwrap_or_else(|error| panic!("cannot run {tool}: {error}"));
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text + &String::from_utf8_lossy(&output.stderr)) }
    }

    /// Evaluates an Erlang expression (with its full stop) in the broker, and returns the printed value.
    /// It takes a few milliseconds where `erl_call` is installed, otherwise it goes through `rabbitmqctl`.
    ///
    /// # Panics
    /// Panics when the broker does not answer, or the expression fails.
    pub fn eval(&self, expression: &str) -> String {
        self.try_eval(expression).unwrap_or_else(|text| panic!("{expression} failed: {text}"))
    }

    pub(super) fn try_eval(&self, expression: &str) -> Result<String, String> {
        let Some(folder) = self.root.newest("/usr/lib/erlang/lib", "erl_interface-", "bin", "erl_call")
        else {
            return self.try_tool("rabbitmqctl", &["eval", expression]).map(|text| text.trim().to_owned());
        };
        let cookie = fs::read_to_string(self.folder().join(".erlang.cookie")).unwrap_or_default();
        let mut command = self.root.command(folder.join("erl_call"));
        command.env("ERL_EPMD_PORT", self.ports.mapper.to_string());
        // Each call needs its own node name, because two callers with the default name would refuse each other.
        command.args(["-h", &super::unique("caller"), "-c", &cookie, "-n", &self.node(), "-e"]);
        let output = feed(&mut command, expression);
        let output = output.unwrap_or_else(|error| panic!("cannot run erl_call: {error}"));
        let text = String::from_utf8_lossy(&output).trim().to_owned();
        let value = text.strip_prefix("{ok, ").and_then(|text| text.strip_suffix('}'));
        value.map(str::to_owned).ok_or(text)
    }

    pub fn add_user(&self, user: &str, password: &str) {
        self.administer("rabbit_auth_backend_internal:add_user", &[user, password]);
    }

    pub fn change_password(&self, user: &str, password: &str) {
        self.administer("rabbit_auth_backend_internal:change_password", &[user, password]);
    }

    /// Deletes the user and closes its connections.
    pub fn delete_user(&self, user: &str) {
        self.administer("rabbit_auth_backend_internal:delete_user", &[user]);
    }

    pub fn add_vhost(&self, vhost: &str) {
        self.administer("rabbit_vhost:add", &[vhost]);
    }

    pub fn set_permissions(&self, vhost: &str, user: &str, [configure, write, read]: [&str; 3]) {
        self.administer(
            "rabbit_auth_backend_internal:set_permissions",
            &[user, vhost, configure, write, read],
        );
    }

    /// Restricts the user to this routing key on the topic exchange. The broker closes the channel on any other key.
    pub fn allow_only_topic(&self, user: &str, exchange: &str, routing_key: &str) {
        self.administer(
            "rabbit_auth_backend_internal:set_topic_permissions",
            &[user, "/", exchange, &format!("^{routing_key}$"), "^$"],
        );
    }

    /// Suspends the process of a classic queue, so that the queue takes messages and confirms none until `resume_queue`.
    pub fn suspend_queue(&self, queue: &str) {
        self.call_on_queue("sys:suspend", queue);
    }

    pub fn resume_queue(&self, queue: &str) {
        self.call_on_queue("sys:resume", queue);
    }

    /// Kills the process of a classic queue. The broker starts it again, and nacks the messages that it had not confirmed.
    pub fn restart_queue(&self, queue: &str) {
        self.call_on_queue("(fun(Pid) -> exit(Pid, kill), ok end)", queue);
    }

    fn call_on_queue(&self, function: &str, queue: &str) {
        let name = format!("rabbit_misc:r(<<\"/\">>, queue, <<\"{queue}\">>)");
        self.eval(&format!(
            "{{ok, Q}} = rabbit_amqqueue:lookup({name}), ok = {function}(amqqueue:get_pid(Q))."
        ));
    }

    /// Calls the function behind a command of `rabbitmqctl`, which saves that tool's start.
    fn administer(&self, function: &str, texts: &[&str]) {
        let texts: Vec<_> = texts.iter().map(|it| format!("list_to_binary({:?})", it.as_bytes())).collect();
        self.eval(&format!("ok = {function}({}, <<\"tests\">>).", texts.join(", ")));
    }

    /// Stops RabbitMQ and leaves its Erlang node running, so that `start_app` has no code to load.
    pub fn stop_app(&self) {
        self.eval("rabbit:stop().");
    }

    pub fn start_app(&self) {
        self.eval("rabbit:start().");
    }

    /// Raises or clears the memory alarm; while it lasts, the broker reads nothing from publishers.
    pub fn memory_alarm(&self, on: bool) {
        let alarm = "{{resource_limit, memory, node()}, []}";
        if on {
            self.eval(&format!("rabbit_alarm:set_alarm({alarm})."));
        } else {
            self.eval("rabbit_alarm:clear_alarm({resource_limit, memory, node()}).");
        }
    }

    /// Ends the broker as an administrator does: connections are closed, data is written.
    pub fn stop(&mut self) {
        self.server.stop("TERM", STOP_DEADLINE);
    }

    /// Kills the broker with SIGKILL, as in a crash, after it has flushed its lists of queues. The broker must not be frozen.
    ///
    /// RabbitMQ confirms a durable queue up to 2 s before it is in Mnesia's log, and a quorum queue half a second before it
    /// is in `names.dets`. After a kill in between, the queue is gone or never elects a leader, so no relay could deliver to it.
    pub fn kill(&mut self) {
        // The error is ignored, because a broker that is already down has nothing to flush.
        let _ = self.try_eval("catch mnesia:sync_log(), catch dets:sync(ra_directory_reverse).");
        self.server.kill();
    }

    /// Ends a frozen broker with SIGKILL.
    pub fn kill_frozen(&mut self) {
        self.server.kill();
    }

    /// Stops the broker's processes, so that it holds its connections open but does nothing.
    pub fn freeze(&self) {
        self.server.guard().signal_all("STOP");
    }

    /// Lets a frozen broker go on.
    pub fn thaw(&self) {
        self.server.guard().signal_all("CONT");
    }

    /// Starts the broker again after `stop` or `kill`, with the same ports and data. If it runs, it is stopped first.
    pub fn restart(&mut self) {
        self.stop();
        if let Err(Failure::PortLost(message) | Failure::Other(message)) = self.run() {
            panic!("{message}");
        }
    }

    /// Returns a command for one of RabbitMQ's scripts, in a clean environment with this broker's paths and ports.
    fn command(&self, script: &str) -> Command {
        let folder = self.folder();
        let mut command = self.root.command(self.scripts.join(script));
        command.current_dir(folder).env("HOME", folder).env("LANG", "C.UTF-8");
        command.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", self.ports.mapper.to_string());
        command.env("RABBITMQ_NODENAME", self.node());
        command.env("RABBITMQ_DIST_PORT", self.ports.distribution.to_string());
        command.env("RABBITMQ_CONFIG_FILE", folder.join("rabbitmq.conf"));
        command.env("RABBITMQ_ENABLED_PLUGINS_FILE", folder.join("enabled_plugins"));
        command.env("RABBITMQ_MNESIA_BASE", folder.join("mnesia"));
        command.env("RABBITMQ_LOG_BASE", folder.join("log"));
        // The broker logs only to standard output, without colours.
        command.env("RABBITMQ_LOGS", "-").env("RABBITMQ_LOG", "-color");
        // The settings of a broker that is installed on this machine must not apply.
        command.env("RABBITMQ_CONF_ENV_FILE", "/dev/null");
        // The schedulers stay as they are: with one instead of one per core, boot time and throughput
        // were the same on a machine with two cores, and this is how brokers run elsewhere.
        let loopback = "-kernel inet_dist_use_interface {127,0,0,1}";
        command.env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", loopback);
        // RabbitMQ's script turns busy waiting off for the broker, but not for the tools.
        command.env("RABBITMQ_CTL_ERL_ARGS", format!("{loopback} +sbwt none +sbwtdcpu none +sbwtdio none"));
        // The command-line tools listen too; zero lets them take any free port.
        command.env("RABBITMQ_CTL_DIST_PORT_MIN", "0").env("RABBITMQ_CTL_DIST_PORT_MAX", "0");
        command
    }
}

fn init(server: &Server, ports: &Ports, options: &RabbitOptions) -> io::Result<()> {
    let folder = server.folder();
    for (name, text) in &options.files {
        write_private(&folder.join(name), text)?;
    }
    let mut config = vec![
        format!("listeners.tcp.1 = 127.0.0.1:{}", ports.amqp),
        // The limit is low, so that a nearly full disk on this machine raises no alarm.
        "disk_free_limit.absolute = 50MB".to_owned(),
    ];
    config.extend(options.config.iter().cloned());
    let config = config.join("\n").replace("{folder}", &folder.to_string_lossy());
    fs::write(folder.join("rabbitmq.conf"), config + "\n")?;
    // No plugins: each would bring a listener on a fixed port, and seconds of boot time.
    fs::write(folder.join("enabled_plugins"), "[].\n")
}

/// Runs a command with this text as its input, and returns its output.
fn feed(command: &mut Command, text: &str) -> io::Result<Vec<u8>> {
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    // The input is closed at the end of this statement, which is the end of the expression.
    process.stdin.take().map_or(Ok(()), |mut input| writeln!(input, "{text}"))?;
    Ok(process.wait_with_output()?.stdout)
}

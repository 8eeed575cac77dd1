//! A real PostgreSQL, and PgBouncer in front of it. `./test` installs both.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::ports::free_address;
use crate::sql::Sql;
use crate::{TIMEOUT, needs};

/// The user `nobody`. Neither server runs as root.
const NOBODY: u32 = 65_534;

/// Runs a server until its standard input ends, as it does when the tests end in any way. SIGQUIT ends PostgreSQL
/// without a checkpoint, so that it starts as after a crash. SIGTERM ends PgBouncer.
const WATCHED: &str =
    r#""$@" >>log 2>&1 & read -r _; kill -QUIT $!; kill $!; wait; [ -e kept ] || rm -rf "$PWD""#;

/// The password of the user `broker`, who owns the databases and is no superuser.
pub const PASSWORD: &str = "s3cret";

/// A running server with a directory of its own.
struct Server(Child);

impl Server {
    fn start(directory: &Path, program: &Path, arguments: &[&str]) -> Self {
        let mut command = unprivileged("sh", directory);
        command.args(["-c", WATCHED, "sh"]).arg(program).args(arguments).stdin(Stdio::piped());
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("a shell"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.0.wait();
    }
}

fn unprivileged(program: impl AsRef<std::ffi::OsStr>, directory: &Path) -> Command {
    let mut command = Command::new(program);
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir(directory);
    command
}

/// Writes a file that only the servers' user may read.
fn write_own(path: &Path, contents: &[u8]) {
    std::fs::write(path, contents).expect("a file");
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("its own file");
    give_away(path);
}

fn give_away(path: &Path) {
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).expect("root may");
    }
}

/// A program of the newest installed version.
pub fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found =
        versions.map(|version| version.path().join("bin").join(name)).filter(|path| path.exists()).max();
    found.unwrap_or_else(|| needs::installed(name, "postgresql"))
}

fn free_port() -> u16 {
    free_address().rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("IP:PORT")
}

/// A server of PostgreSQL on a free port.
pub struct Postgres {
    /// It ends before its directory is deleted.
    server: Option<Server>,
    pooler: Option<Server>,
    directory: TempDir,
    port: u16,
    databases: AtomicU32,
}

impl Postgres {
    /// Starts a server for a test that stops or changes it.
    pub fn start() -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        give_away(directory.path());
        write_own(&directory.path().join("kept"), b"");
        let mut initdb = unprivileged(program("initdb"), directory.path());
        initdb.args(["-N", "-U", "admin", "-E", "UTF8", "--locale", "C", "--wal-segsize", "1", "-D", "data"]);
        let made = initdb.output().expect("PostgreSQL is installed, as ./test does");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let logins =
            "host all,replication admin 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n";
        write_own(&directory.path().join("data/pg_hba.conf"), logins.as_bytes());
        let mut postgres =
            Self { server: None, pooler: None, directory, port: free_port(), databases: 0.into() };
        postgres.start_again();
        postgres.admin("postgres").run(&format!("CREATE USER broker PASSWORD '{PASSWORD}'"));
        postgres
    }

    /// The server that all other tests of this process share.
    pub fn shared() -> &'static Self {
        static SHARED: OnceLock<Postgres> = OnceLock::new();
        SHARED.get_or_init(|| {
            let postgres = Self::start();
            // Nothing drops it.
            std::fs::remove_file(postgres.directory.path().join("kept")).expect("it is there");
            postgres
        })
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Creates a database of the user `broker`, and returns its name.
    pub fn new_database(&self) -> String {
        let name = format!("test{}", self.databases.fetch_add(1, Ordering::Relaxed));
        self.admin("postgres").run(&format!("CREATE DATABASE {name} OWNER broker"));
        name
    }

    /// The URL with which the user `broker` reaches a database at a port.
    pub fn url(port: u16, database: &str) -> String {
        format!("postgres://broker:{PASSWORD}@127.0.0.1:{port}/{database}")
    }

    /// Connects as the superuser.
    pub fn admin(&self, database: &str) -> Sql {
        self.wait_for(&format!("postgres://admin@127.0.0.1:{}/{database}", self.port))
    }

    fn wait_for(&self, url: &str) -> Sql {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match Sql::postgres(url) {
                Ok(sql) => return sql,
                Err(problem) if Instant::now() > deadline => {
                    let log = std::fs::read_to_string(self.directory.path().join("log"));
                    panic!("{problem}\n{}", log.unwrap_or_default());
                }
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    /// Ends it as a crash would.
    pub fn kill(&mut self) {
        self.server = None;
    }

    /// Starts it, and waits until it has recovered.
    pub fn start_again(&mut self) {
        let port = self.port.to_string();
        // Tests cut no power, so a recovery need not sync every file first.
        let settings = ["-D", "data", "-h", "127.0.0.1", "-p", &port, "-k", "", "-B", "16MB", "-F"];
        self.server = Some(Server::start(self.directory.path(), &program("postgres"), &settings));
        self.admin("postgres");
    }

    /// Restarts it with a synchronous standby, and returns that.
    pub fn start_standby(&mut self) -> Self {
        self.admin("postgres").run("CHECKPOINT");
        self.kill();
        let (directory, data) =
            (TempDir::new().expect("a temporary directory"), self.directory.path().join("data"));
        give_away(directory.path());
        let copied = unprivileged("cp", directory.path()).arg("-a").arg(&data).arg(".").status();
        assert!(copied.is_ok_and(|status| status.success()));
        let primary = format!("primary_conninfo = 'host=127.0.0.1 port={} user=admin'", self.port);
        for (file, text) in
            [("kept", ""), ("data/standby.signal", ""), ("data/postgresql.auto.conf", &primary)]
        {
            write_own(&directory.path().join(file), text.as_bytes());
        }
        write_own(&data.join("postgresql.auto.conf"), b"synchronous_standby_names = '*'\nwal_keep_size = 64");
        self.start_again();
        let mut standby =
            Self { server: None, pooler: None, directory, port: free_port(), databases: 0.into() };
        standby.start_again();
        standby
    }

    /// Ends it, and promotes a standby at its address.
    pub fn fail_over_to(&mut self, mut standby: Self) {
        standby.kill();
        standby.port = self.port;
        *self = standby;
        write_own(&self.directory.path().join("data/postgresql.auto.conf"), b"");
        self.start_again();
        self.admin("postgres").run("SELECT pg_promote()");
    }

    /// Accepts the user `broker` only with TLS from now on.
    pub fn require_tls(&mut self, certificate: &[u8], key: &[u8]) {
        let logins = "host all admin 127.0.0.1/32 trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n";
        self.admin("postgres").run("ALTER SYSTEM SET ssl = on");
        self.restart_with(&[
            ("server.crt", certificate),
            ("server.key", key),
            ("pg_hba.conf", logins.as_bytes()),
        ]);
    }

    /// Restarts it with these files in its data directory.
    pub fn restart_with(&mut self, files: &[(&str, &[u8])]) {
        for (name, contents) in files {
            write_own(&self.directory.path().join("data").join(name), contents);
        }
        self.kill();
        self.start_again();
    }

    /// Starts PgBouncer, which gives each transaction the next of two sessions. Returns its port.
    pub fn start_pooler(&mut self, database: &str) -> u16 {
        let (port, directory) = (free_port(), self.directory.path());
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users\npool_mode = transaction\n\
             default_pool_size = 2\nmin_pool_size = 2\nserver_round_robin = 1\n\
             server_reset_query = DISCARD ALL\nserver_reset_query_always = 1\n",
            self.port
        );
        write_own(&directory.join("pgbouncer.ini"), settings.as_bytes());
        write_own(&directory.join("users"), format!("\"broker\" \"{PASSWORD}\"\n").as_bytes());
        self.pooler =
            Some(Server::start(directory, &needs::installed("pgbouncer", "pgbouncer"), &["pgbouncer.ini"]));
        self.wait_for(&Self::url(port, database));
        port
    }
}

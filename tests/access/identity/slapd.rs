//! A real OpenLDAP on free ports, with a small company in it.

use std::io::Write;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use posthouse_testkit::{Process, free_address, needs};
use tempfile::TempDir;

use crate::management::eventually;

pub(super) const ADMIN: (&str, &str) = ("cn=admin,dc=example", "admin-secret");

/// It takes a bind without a password for an anonymous one, as Active Directory does, and has some of its attributes.
const SETTINGS: &str = "include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
attributetype ( 1.2.840.113556.1.2.102 NAME 'memberOf' SUP distinguishedName )
attributetype ( 1.2.840.113556.1.4.98 NAME 'primaryGroupID' SYNTAX 1.3.6.1.4.1.1466.115.121.1.27 )
attributetype ( 1.2.840.113556.1.4.146 NAME 'objectSid' EQUALITY octetStringMatch
  SYNTAX 1.3.6.1.4.1.1466.115.121.1.40 )
attributetype ( 1.2.840.113556.1.4.159 NAME 'accountExpires' SYNTAX 1.3.6.1.4.1.1466.115.121.1.27 )
modulepath /usr/lib/ldap
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile certificate.pem
TLSCertificateKeyFile key.pem
database mdb
dbnosync
suffix dc=example
directory .
rootdn cn=admin,dc=example
rootpw admin-secret
";

pub(super) struct Slapd {
    pub(super) address: String,
    pub(super) tls_address: String,
    pub(super) process: Process,
    directory: TempDir,
}

impl Slapd {
    /// `ann` is in the group `shop`, which is in `staff`; `bob` and `o,k` are in none. Passwords are `NAME-secret`.
    pub(super) fn start() -> Self {
        Self::start_with("")
    }

    /// The same with further lines of `slapd.conf`.
    pub(super) fn start_with(lines: &str) -> Self {
        let settings = format!("{SETTINGS}{lines}\n");
        let (directory, address, tls_address) =
            (tempfile::tempdir().unwrap(), free_address(), free_address());
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
        for (name, text) in [("slapd.conf", &settings), ("certificate.pem", &certificate), ("key.pem", &key)]
        {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        needs::installed("/etc/ldap/schema/core.schema", "slapd ldap-utils");
        let mut command = Command::new(needs::installed("slapd", "slapd ldap-utils"));
        command.args([
            "-d",
            "stats",
            "-f",
            "slapd.conf",
            "-h",
            &format!("ldap://{address} ldaps://{tls_address}"),
        ]);
        let process = Process::spawn(command.current_dir(directory.path()));
        eventually(|| TcpStream::connect(&address).ok());
        let server = Self { address, tls_address, process, directory };
        let user = |(dn, name): (&str, &str)| {
            let classes =
                "objectClass: account\nobjectClass: simpleSecurityObject\nobjectClass: extensibleObject";
            format!("dn: uid={dn},dc=example\n{classes}\nuid: {name}\nuserPassword: {name}-secret\n\n")
        };
        let group = |(name, member): (&str, &str)| {
            format!(
                "dn: cn={name},dc=example\nobjectClass: groupOfNames\nmember: {member},dc=example\nmember:\n\n"
            )
        };
        let users = [("ann", "ann"), ("bob", "bob"), (r"o\,k", "o,k")].map(user).concat();
        let groups = [("shop", "uid=ann"), ("staff", "cn=shop")].map(group).concat();
        server.change(&format!("dn: dc=example\nobjectClass: domain\n\n{users}{groups}"));
        server
    }

    pub(super) fn certificate(&self) -> PathBuf {
        self.directory.path().join("certificate.pem")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.directory.path().join("key.pem")
    }

    /// Returns how many binds it has refused so far.
    pub(super) fn refused_binds(&self) -> usize {
        // Its log is complete when it has this change.
        let changes = || self.process.stderr().matches("MOD attr=description").count();
        let before = changes();
        self.set("bob", "description", "changed");
        eventually(|| (changes() > before).then_some(()));
        self.process.stderr().matches(" err=49 ").count()
    }

    /// Sets an attribute of a user.
    pub(super) fn set(&self, user: &str, name: &str, value: &str) {
        self.change(&format!(
            "dn: uid={user},dc=example\nchangetype: modify\nreplace: {name}\n{name}: {value}\n"
        ));
    }

    /// Applies LDIF.
    pub(super) fn change(&self, ldif: &str) {
        let mut command = Command::new(needs::installed("ldapmodify", "ldap-utils"));
        command.args(["-a", "-x", "-H", &format!("ldap://{}", self.address), "-D", ADMIN.0, "-w", ADMIN.1]);
        let mut running = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        running.stdin.take().unwrap().write_all(ldif.as_bytes()).unwrap();
        assert!(running.wait().unwrap().success());
    }
}

//! `[database.NAME]`: databases for queues and outboxes.

use posthouse_database::address::Address;
use posthouse_database::schema::Dialect;
use posthouse_vhosts::database::{DEFAULT, DatabaseSettings};

use super::named::{Key, Section, key, path, shown_path};
use super::units::Given;
use super::values::{FLAG, filled, quoted, word};

const URL: &str = "a URL like \"postgres://user@host/database\" or \"sqlite:file.db\"";

pub(super) const SECTION: Section<DatabaseSettings> = Section {
    name: "database",
    keys: KEYS,
    new: |name| DatabaseSettings { name: name.to_owned(), ..DatabaseSettings::default() },
    name_of: |database| &database.name,
    find_missing: |database| (database.address.is_none() && database.name != DEFAULT).then_some(("url", URL)),
};

const KEYS: &[Key<DatabaseSettings>] = &[
    key!("url", |database, given| database.address = Some(address(database, given)?), |database| {
        database.address.as_ref().map(|address| quoted(&address.to_string()))
    }),
    key!(
        "password_file",
        |database, given| database.password_file =
            Some(only_for(Dialect::Postgres, database).and_then(|()| path(given))?),
        |database| database.password_file.as_deref().map(shown_path)
    ),
    key!("vhost", |database, given| database.vhost = Some(filled(given, "a virtual host")?), |database| {
        database.vhost.as_deref().map(quoted)
    }),
    key!(
        "publish_as",
        |database, given| database.publish_as = Some(filled(given, "a user name")?),
        |database| { database.publish_as.as_deref().map(quoted) }
    ),
    key!(
        "node",
        |database, given| database.node =
            Some(only_for(Dialect::Sqlite, database).and_then(|()| filled(given, "a node"))?),
        |database| database.node.as_deref().map(quoted)
    ),
    key!(
        "move_only_closed",
        |database, given| database.move_only_closed =
            only_for(Dialect::Sqlite, database).and_then(|()| word(given, FLAG))?,
        |database| database.move_only_closed.then(|| true.to_string())
    ),
];

fn address(database: &DatabaseSettings, given: &Given) -> Result<Address, String> {
    if database.name == DEFAULT {
        return Err(format!("no URL, because {DEFAULT} is a file in the data directory"));
    }
    Address::parse(&filled(given, URL)?)
}

/// Refuses a setting that has no meaning for the other kind of database.
fn only_for(dialect: Dialect, database: &DatabaseSettings) -> Result<(), String> {
    match database.address.as_ref().map_or(Dialect::Sqlite, Address::dialect) == dialect {
        true => Ok(()),
        false => Err(format!("a url that begins with {}: beside it", dialect.name())),
    }
}

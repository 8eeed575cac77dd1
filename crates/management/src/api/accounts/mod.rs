//! Users, their permissions, and logins.

pub(super) mod acls;
pub(super) mod logins;
pub(super) mod permissions;
pub(super) mod sessions;
pub(super) mod users;

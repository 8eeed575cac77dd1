//! Logins at a company's identity provider: OpenID Connect, LDAP, RabbitMQ's HTTP backend.

-- The tables of Posthouse, version 1. Applications insert into posthouse_outbox. They may read the other tables, and
-- delete from posthouse_rejected.

CREATE TABLE posthouse_outbox (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    exchange TEXT NOT NULL DEFAULT '',
    routing_key TEXT NOT NULL DEFAULT '',
    properties TEXT, -- JSON, as in the HTTP API's call that publishes
    body BLOB NOT NULL DEFAULT x'',
    created_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
    entered INTEGER NOT NULL DEFAULT 0 -- set by the broker: the queues of this database have the message
);

CREATE TABLE posthouse_rejected (
    id INTEGER NOT NULL, -- as in the outbox
    exchange TEXT,
    routing_key TEXT,
    properties TEXT,
    body BLOB,
    reason TEXT NOT NULL,
    rejected_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now'))
);

CREATE TABLE posthouse_queues (
    vhost TEXT NOT NULL,
    queue TEXT NOT NULL,
    id INTEGER NOT NULL, -- the owner's, or 0
    auto_delete INTEGER NOT NULL,
    arguments BLOB NOT NULL, -- a field table of AMQP 0-9-1
    inherited_below INTEGER NOT NULL DEFAULT 0, -- messages with a lower seq are from another broker
    PRIMARY KEY (vhost, queue)
);

CREATE TABLE posthouse_messages (
    vhost TEXT NOT NULL,
    queue TEXT NOT NULL,
    priority INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    exchange TEXT NOT NULL,
    routing_key TEXT NOT NULL,
    header BLOB NOT NULL, -- the properties, as a content header of AMQP 0-9-1
    body BLOB NOT NULL,
    received_ms INTEGER NOT NULL,
    route BLOB, -- exchange and keys as short strings, unless the two columns have all of them
    flags INTEGER NOT NULL,
    publisher INTEGER NOT NULL,
    failures INTEGER,
    deliveries INTEGER,
    due_ms INTEGER,
    PRIMARY KEY (vhost, queue, priority, seq)
);

CREATE TABLE posthouse_notes (
    vhost TEXT NOT NULL,
    queue TEXT NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (vhost, queue, key)
);

CREATE TABLE posthouse_owner (
    version INTEGER PRIMARY KEY,
    broker TEXT NOT NULL DEFAULT '',
    node TEXT NOT NULL DEFAULT '',
    epoch INTEGER NOT NULL DEFAULT 0, -- rises with each new owner
    commits INTEGER NOT NULL DEFAULT 0,
    next_seq INTEGER NOT NULL DEFAULT 0, -- above that of every message so far
    renewed_ms INTEGER NOT NULL DEFAULT 0
);

INSERT INTO posthouse_owner (version) VALUES (1);

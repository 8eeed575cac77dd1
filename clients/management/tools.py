"""What monitoring tools and libraries ask the HTTP API, and the fields without which they fail.

Each tool is given a table of its requests. A type is what its language takes: `int` is refused by Go when the number is
written with a fraction, and an object where a list is expected fails the whole answer.
"""

import re

import checks

TEXT, FLAG, LIST, TABLE = str, bool, list, dict
# Whatever a float may be read from.
NUMBER = (int, float)
# Where 0 counts as missing, or is divided by.
ABOVE_ZERO = "above 0"

QUEUE = "orders"
RATES = "publish_details.rate deliver_details.rate deliver_get_details.rate ack_details.rate redeliver_details.rate"


def fields(prefix, names, kind):
    """Several fields of one type under one path."""
    return {f"{prefix}{name}": kind for name in names.split()}


# Requests, and what they need. `[]` goes into each element of a list, of which there must be one.
TOOLS = {
    "KEDA": {
        f"queues/%2F/{QUEUE}": {
            **fields("", "messages messages_ready messages_unacknowledged", int),
            **fields("message_stats.", "publish_details.rate deliver_get_details.rate", NUMBER),
        },
        # Answered in pages in spite of what it says.
        "queues/%2F?page=1&use_regex=true&pagination=false&name=%5Eord&page_size=100": {
            "page_count": int,
            "items[].name": TEXT,
            "items[].messages": int,
            "items[].message_stats.publish_details.rate": NUMBER,
        },
    },
    "Telegraf": {
        "overview": {
            **fields("message_stats.", "ack deliver deliver_get publish redeliver return_unroutable", int),
            **fields("message_stats.", RATES, NUMBER),
            **fields("queue_totals.", "messages messages_ready messages_unacknowledged", int),
            **fields("object_totals.", "channels connections consumers exchanges queues", int),
            "listeners[].protocol": TEXT,
        },
        "nodes": {
            "[].name": TEXT,
            **fields("[].", "disk_free disk_free_limit fd_total fd_used mem_limit mem_used run_queue uptime", int),
            **fields("[].", "proc_total proc_used sockets_total sockets_used", int),
            **fields("[].", "running mem_alarm disk_free_alarm", FLAG),
        },
        "nodes/{node}/memory": {
            "memory": TABLE,
            **fields("memory.", "atom binary code connection_channels mgmt_db msg_index queue_procs", int),
            "memory.total": (int, dict),
        },
        "queues": {
            **fields("[].", "name node vhost", TEXT),
            **fields("[].", "durable auto_delete", FLAG),
            **fields("[].", "consumers memory messages messages_ready messages_unacknowledged", int),
            **fields("[].message_stats.", "ack deliver deliver_get publish redeliver", int),
            **fields("[].message_stats.", RATES, NUMBER),
        },
        "exchanges": {
            **fields("[].", "name vhost type", TEXT),
            **fields("[].", "durable auto_delete internal", FLAG),
        },
        "federation-links": {"": LIST},
    },
    "Datadog": {
        "vhosts": {"[].name": TEXT},
        "overview": {
            **fields("", "rabbitmq_version cluster_name", TEXT),
            **fields("queue_totals.", "messages_details.rate messages_ready_details.rate", NUMBER),
        },
        "queues": fields("[].", "messages_details.rate messages_ready_details.rate consumers", NUMBER),
        "nodes": {"[].partitions": LIST, "[].running": FLAG, "[].sockets_used": int},
        "connections": {"": LIST},
        "aliveness-test/%2F": {"status": "ok"},
    },
    "Zabbix": {
        "overview": {
            "management_version": TEXT,
            **fields("message_stats.", "publish confirm return_unroutable drop_unroutable redeliver", int),
            **fields("message_stats.", "ack deliver deliver_get get", int),
            **fields("object_totals.", "channels connections consumers exchanges queues", int),
        },
        "nodes/{node}?memory=true": {
            "running": FLAG,
            **fields("", "disk_free disk_free_limit mem_used mem_limit fd_used sockets_used run_queue uptime", int),
            "memory.total": TABLE,
            "partitions": LIST,
        },
        "health/checks/alarms": {"status": "ok"},
        "health/checks/local-alarms": {"status": "ok"},
        "health/checks/virtual-hosts": {"status": "ok"},
        "health/checks/node-is-quorum-critical": {"status": "ok"},
        "health/checks/certificate-expiration/1/months": {"status": "ok"},
        "exchanges": fields("[].", "name vhost type", TEXT),
        "queues": {"[].message_stats": TABLE, "[].name": TEXT, "[].vhost": TEXT},
    },
    "Nagios plugins": {
        "nodes/{node}": {
            "running": FLAG,
            **fields("", "mem_used proc_used fd_used sockets_used", ABOVE_ZERO),
            **fields("", "mem_limit proc_total fd_total sockets_total", ABOVE_ZERO),
            **fields("", "mem_alarm disk_free_alarm", FLAG),
        },
        "aliveness-test/%2F": {"status": "ok"},
        f"queues/%2F/{QUEUE}": fields("", "messages messages_ready messages_unacknowledged consumers", int),
    },
    "Hutch": {
        "exchanges": fields("[].", "name vhost", TEXT),
        "bindings": fields("[].", "source destination destination_type routing_key vhost", TEXT),
    },
    "Spring's NodeLocator": {
        f"queues/%2F/{QUEUE}": {"node": TEXT, "name": TEXT},
    },
    "EasyNetQ": {
        "overview": {
            **fields("", "management_version rabbitmq_version cluster_name erlang_version node", TEXT),
            "exchange_types[].name": TEXT,
            "exchange_types[].enabled": FLAG,
            "listeners[].port": int,
            "contexts[].port": (int, str),
        },
        f"queues/%2F/{QUEUE}": {**fields("", "name vhost node", TEXT), "arguments": TABLE, "consumers": int},
    },
    "rabbit-hole": {
        "whoami": {"name": TEXT, "tags": (str, list)},
        "users": {"[].name": TEXT, "[].password_hash": TEXT, "[].hashing_algorithm": TEXT, "[].tags": (str, list)},
        "permissions": fields("[].", "user vhost configure write read", TEXT),
        "definitions": fields("", "users vhosts permissions policies queues exchanges bindings parameters", LIST),
        "vhosts": {"[].name": TEXT, "[].tracing": FLAG, "[].cluster_state": TABLE, "[].messages": int},
        "feature-flags": {**fields("[].", "name stability desc provided_by", TEXT), "[].state": "enabled"},
        "shovels": {"": LIST},
        "federation-links/%2F": {"": LIST},
        "stream/connections": {"": LIST},
    },
}

# Objects that exist only while a program is connected.
CONNECTED = {
    "rabbit-hole": {
        "connections": {
            **fields("[].", "name node state type host peer_host protocol user vhost", TEXT),
            **fields("[].", "channels port peer_port timeout frame_max recv_oct send_oct recv_cnt send_cnt", int),
            "[].ssl": FLAG,
            "[].client_properties": TABLE,
            "[].recv_oct_details.rate": NUMBER,
        },
        "channels": {
            **fields("[].", "name user vhost node state connection_details.name connection_details.peer_host", TEXT),
            **fields("[].", "number prefetch_count consumer_count messages_unacknowledged messages_unconfirmed", int),
            **fields("[].", "messages_uncommitted acks_uncommitted connection_details.peer_port", int),
            **fields("[].", "confirm transactional", FLAG),
        },
        "consumers": {
            **fields("[].", "consumer_tag queue.name queue.vhost channel_details.name channel_details.node", TEXT),
            **fields("[].", "prefetch_count channel_details.number channel_details.peer_port", int),
            **fields("[].", "ack_required exclusive active", FLAG),
            "[].arguments": TABLE,
        },
    },
    "Datadog": {"connections": {"[].state": TEXT, "[].vhost": TEXT}},
}


def found(value, path):
    """The values at a path."""
    for name in re.findall(r"\[\]|[^.\[\]]+", path):
        if name == "[]":
            checks.true(isinstance(value, list) and value, f"expected a list with elements, got {value!r}")
            rest = path.split("[]", 1)[1].lstrip(".")
            return [inner for element in value for inner in found(element, rest)]
        checks.true(isinstance(value, dict) and name in value, f"there is no {name!r}")
        value = value[name]
    return [value]


def fits(value, kind):
    """Whether a value is what a tool takes."""
    if kind == ABOVE_ZERO:
        return fits(value, int) and value > 0
    if isinstance(kind, str):
        return value == kind
    if isinstance(value, bool):
        return kind == FLAG
    return isinstance(value, kind)


def problems(api, node, tools):
    """Asks what the tools ask; yields a line for each field that one of them could not use."""
    for tool, requests in tools.items():
        for request, wanted in requests.items():
            status, _, document = api.call("GET", request.format(node=node))
            if status != 200:
                yield f"{tool}: {request}: expected status 200, got {status}"
                continue
            for path, kind in wanted.items():
                what = f"{tool}: {path or 'the answer'} of {request}"
                try:
                    wrong = [value for value in found(document, path) if not fits(value, kind)]
                except checks.Failed as problem:
                    yield f"{what}: {problem}"
                else:
                    if wrong:
                        yield f"{what}: expected {kind}, got {wrong[0]!r}"


def check(api, node, tools):
    """Fails when a tool could not use an answer."""
    found = [*problems(api, node, tools)]
    checks.true(not found, "\n".join([f"{len(found)} problems", *found]))

"""What Terraform's provider and the Kubernetes topology operator need to manage a broker.

They write an object, read it at once, and compare: a value that comes back otherwise shows as a change in every later
plan. What is gone answers 404.
"""

from urllib.parse import quote, unquote

import checks

VHOST = "shop/one"
V = quote(VHOST, safe="")

ARGUMENTS = {
    "x-message-ttl": 5000,
    "x-queue-mode": "lazy",
    "x-our-flag": True,
    "x-our-text": "caf\u00e9 / 100%",
    "x-our-number": -12345678901,
    "x-our-fraction": 0.25,
    "x-our-list": [1, "two", False],
    "x-our-table": {"deep": {"deeper": "x"}},
}
POLICY = {"pattern": "^or", "definition": {"max-length": 50, "overflow": "reject-publish"}, "priority": 3, "apply-to": "queues"}
OPERATOR_POLICY = {"pattern": ".*", "definition": {"max-length": 900}, "priority": 0, "apply-to": "queues"}
# With the provider's defaults. The shovel stays within the broker, and no policy uses the upstream.
SHOVEL = {
    "ack-mode": "on-confirm",
    "reconnect-delay": 1,
    "src-protocol": "amqp091",
    "src-uri": f"amqp:///{V}",
    "src-queue": "arrivals",
    "src-prefetch-count": 1000,
    "src-delete-after": "never",
    "dest-protocol": "amqp091",
    "dest-uri": f"amqp:///{V}",
    "dest-queue": "departures",
    "dest-add-forward-headers": False,
}
UPSTREAM = {
    "uri": "amqp://ann:s%40cret@127.0.0.1/east?heartbeat=10",
    "prefetch-count": 1000,
    "reconnect-delay": 5,
    "ack-mode": "on-confirm",
    "trust-user-id": False,
    "max-hops": 1,
    "expires": 3600000,
    "message-ttl": 60000,
}

# Resources in the order in which they are made: their path, what is written, and what must be read.
RESOURCES = {
    "virtual host": (
        f"vhosts/{V}",
        {"description": "what we sell", "tags": "a,b", "default_queue_type": "quorum", "tracing": False},
        {"name": VHOST, "description": "what we sell", "tags": ["a", "b"], "default_queue_type": "quorum", "tracing": False},
    ),
    "user": (
        "users/ann%40example",
        {"password": "secret", "tags": "management,our own"},
        {"name": "ann@example", "tags": ["management", "our own"]},
    ),
    "permissions": (
        f"permissions/{V}/ann%40example",
        {"configure": "^$", "write": ".*", "read": "^(a|b)\\."},
        {"user": "ann@example", "vhost": VHOST, "configure": "^$", "write": ".*", "read": "^(a|b)\\."},
    ),
    "exchange": (
        f"exchanges/{V}/ev%2Fents",
        {"type": "topic", "durable": True, "auto_delete": False, "arguments": {"alternate-exchange": "rest"}},
        {"name": "ev/ents", "type": "topic", "durable": True, "auto_delete": False, "arguments": {"alternate-exchange": "rest"}},
    ),
    "queue": (
        f"queues/{V}/orders",
        {"durable": True, "auto_delete": False, "arguments": {"x-queue-type": "classic", **ARGUMENTS}},
        {"name": "orders", "durable": True, "auto_delete": False, "arguments": {"x-queue-type": "classic", **ARGUMENTS}},
    ),
    "policy": (f"policies/{V}/short", POLICY, {"name": "short", "vhost": VHOST, **POLICY}),
    "operator policy": (
        f"operator-policies/{V}/bound",
        OPERATOR_POLICY,
        {"name": "bound", "vhost": VHOST, **OPERATOR_POLICY},
    ),
    "shovel": (
        f"parameters/shovel/{V}/move",
        {"value": SHOVEL},
        {"name": "move", "vhost": VHOST, "component": "shovel", "value": SHOVEL},
    ),
    "upstream": (
        f"parameters/federation-upstream/{V}/east",
        {"value": UPSTREAM},
        {"name": "east", "vhost": VHOST, "component": "federation-upstream", "value": UPSTREAM},
    ),
    "global parameter": ("global-parameters/our%20own", {"name": "our own", "value": {"a": [1]}}, {"value": {"a": [1]}}),
}


def scenarios(api):
    def write(method, path, body, *expected):
        status, headers, document = api.call(method, path, body)
        checks.true(status in expected, f"{method} {path}: expected {expected}, got {status} with {document}")
        return headers

    def compare(what, got, wanted):
        for field, value in wanted.items():
            checks.equal(got.get(field), value, f"{field} of the {what}")

    def what_was_set_comes_back():
        for what, (path, body, wanted) in RESOURCES.items():
            checks.equal(api.call("GET", path)[0], 404, f"status of a {what} before it is made")
            write("PUT", path, body, 201)
            compare(what, api.get(path), wanted)

    def second_run_changes_nothing():
        for what, (path, body, wanted) in RESOURCES.items():
            before = api.get(path)
            write("PUT", path, body, 204)
            after = api.get(path)
            compare(what, after, wanted)
            compare(what, after, {field: before[field] for field in wanted})

    def bindings_are_found_by_the_key_of_their_location():
        ends = f"bindings/{V}/e/ev%2Fents/q/orders"
        for key, arguments in (("order.#", {}), ("", {}), ("a b/c~%", {}), ("k", {"x-match": "any", "n": 1})):
            headers = write("POST", ends, {"routing_key": key, "arguments": arguments}, 201)
            properties = unquote(headers["Location"].rsplit("/", 1)[1])
            same = [found for found in api.get(ends) if found["properties_key"] == properties]
            checks.equal([(found["routing_key"], found["arguments"]) for found in same], [(key, arguments)], "the binding")
            one = f"{ends}/{quote(properties, safe='')}"
            checks.equal(api.get(one)["routing_key"], key, "the binding by itself")
            write("DELETE", one, None, 204)
            checks.equal(api.call("GET", one)[0], 404, f"status of the binding {key!r} after it was deleted")

    def links_without_their_ends_are_refused():
        for component in "shovel", "federation-upstream":
            status, _, document = api.call("PUT", f"parameters/{component}/{V}/one", {"value": {}})
            checks.equal((status, document["error"]), (400, "bad_request"), component)
            checks.true(component in document["reason"], f"{document} names {component}")

    def limits_are_listed():
        for path, names in ((f"vhost-limits/{V}", ("max-queues", "max-connections")), ("user-limits/ann%40example", ("max-channels",))):
            for name in names:
                write("PUT", f"{path}/{name}", {"value": 70}, 201, 204)
            [row] = api.get(path)
            checks.equal(row["value"], dict.fromkeys(names, 70), path)
            for name in names:
                write("DELETE", f"{path}/{name}", None, 204)
            checks.equal([row["value"] for row in api.get(path) if row["value"]], [], f"{path} without limits")

    def topic_permissions_are_listed():
        path = f"topic-permissions/{V}/ann%40example"
        for exchange in "ev/ents", "amq.topic":
            write("PUT", path, {"exchange": exchange, "write": "^a", "read": ".*"}, 201, 204)
        checks.equal({row["exchange"] for row in api.get(path)}, {"ev/ents", "amq.topic"}, "exchanges with permissions")
        write("DELETE", path, None, 204)
        checks.equal(api.call("GET", path)[0], 404, "status of topic permissions that are gone")

    def operator_deletes_only_what_is_unused():
        write("POST", f"bindings/{V}/e/ev%2Fents/q/orders", {"routing_key": "k", "arguments": {}}, 201)
        write("DELETE", f"exchanges/{V}/ev%2Fents?if-unused=true", None, 400)
        write("POST", f"exchanges/{V}/ev%2Fents/publish", message("k"), 200)
        write("DELETE", f"queues/{V}/orders?if-empty=true", None, 400)
        write("DELETE", f"queues/{V}/orders/contents", None, 204)

    def what_is_gone_has_no_bindings():
        # The provider asks for the bindings of a queue that somebody deleted, and makes both anew.
        checks.equal(api.get(f"bindings/{V}/e/ev%2Fents/q/nosuch"), [], "bindings of a queue that is gone")
        checks.equal(api.get(f"queues/{V}/nosuch/bindings"), [], "the same by its queue")

    def what_is_gone_answers_404():
        for what, (path, _, _) in reversed(RESOURCES.items()):
            write("DELETE", path, None, 204)
            checks.equal(api.call("GET", path)[0], 404, f"status of a {what} that is gone")
            write("DELETE", path, None, 404)

    return (
        what_was_set_comes_back,
        second_run_changes_nothing,
        bindings_are_found_by_the_key_of_their_location,
        links_without_their_ends_are_refused,
        limits_are_listed,
        topic_permissions_are_listed,
        operator_deletes_only_what_is_unused,
        what_is_gone_has_no_bindings,
        what_is_gone_answers_404,
    )


def message(key):
    """The body of a request that publishes a message."""
    return {"properties": {}, "routing_key": key, "payload": "x", "payload_encoding": "string"}

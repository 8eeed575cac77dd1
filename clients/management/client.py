"""pyrabbit2 as deployment and monitoring scripts use it, against the HTTP API; and its document, by a validator.

    management/client.py            with posthouse's binary in POSTHOUSE

Starts the broker itself, with the API on a port that is known.
"""

import os
import tempfile

import brokers
import checks
import requests
from openapi_spec_validator import validate
from pyrabbit2 import Client


def main():
    [port] = brokers.free_ports(1)
    api = f"127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        process, _ = brokers.start_posthouse(
            os.environ["POSTHOUSE"], f"{directory}/data", "127.0.0.1:0", log, "--http", api
        )
        try:
            checks.run(*scenarios(Client(api, "guest", "guest")), *document(api))
        finally:
            brokers.stop_posthouse(process)


def document(api):
    def document_is_valid():
        validate(requests.get(f"http://{api}/api/openapi.json", timeout=10).json())

    return (document_is_valid,)


def scenarios(client):
    def monitoring():
        checks.true(client.is_alive(), "the virtual host is alive")
        checks.equal(client.get_whoami()["name"], "guest", "who asks")
        checks.equal(len(client.get_nodes()), 3 if brokers.IN_CLUSTER in os.environ else 1, "nodes")
        checks.equal(client.get_overview()["queue_totals"]["messages"], 0, "messages of a fresh broker")

    def deployment():
        client.create_vhost("shop")
        client.create_user("ann", "secret", tags="management")
        client.set_vhost_permissions("shop", "ann", ".*", ".*", ".*")
        client.create_queue("shop", "orders", durable=True)
        client.create_exchange("shop", "events", "topic")
        client.create_binding("shop", "events", "orders", "order.#")
        [binding] = [found for found in client.get_queue_bindings("shop", "orders") if found["source"]]
        checks.equal(binding["routing_key"], "order.#", "the binding's key")
        client.create_policy("shop", "short", pattern="^o", definition={"max-length": 5})
        checks.equal(client.get_queue("shop", "orders")["policy"], "short", "the queue's policy")
        checks.equal([queue["name"] for queue in client.get_queues("shop", "ORD")], ["orders"], "queues of a name")

    def messages():
        checks.true(client.publish("shop", "events", "order.new", "first"), "it was routed")
        checks.true(not client.publish("shop", "events", "other", "lost"), "nobody wanted it")
        for _ in range(2):
            [message] = client.get_messages("shop", "orders", requeue=True)
            checks.equal((message["payload"], message["redelivered"]), ("first", False), "a message that stays")
        checks.equal(client.get_queue_depth("shop", "orders"), 1, "messages in the queue")
        checks.equal(len(client.get_messages("shop", "orders", count=5)), 1, "messages taken")
        checks.equal(client.get_queue_depth("shop", "orders"), 0, "messages left")

    def removal():
        client.delete_binding("shop", "events", "orders", "order.%23")
        client.delete_queue("shop", "orders")
        client.delete_vhost("shop")
        checks.equal(client.get_vhost_names(), ["/"], "virtual hosts")

    return monitoring, deployment, messages, removal


if __name__ == "__main__":
    main()

"""What tools that cannot be installed here ask the HTTP API, written down as requests.

    management/contracts.py         with posthouse's binary in POSTHOUSE

Asks a fresh broker, which must answer with everything that monitoring needs, and then one with traffic.
"""

import os

import brokers
import checks
import pika
import terraform
import tools
from api import Api


def scenarios(uri, api):
    node = api.get("nodes")[-1]["name"]

    def fresh_broker_has_what_tools_need():
        status, _, _ = api.call("PUT", f"queues/%2F/{tools.QUEUE}", {"durable": True})
        checks.equal(status, 201, "status of a new queue")
        tools.check(api, node, tools.TOOLS)

    def broker_with_traffic_too():
        with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for _ in range(10):
                channel.basic_publish("", tools.QUEUE, b"x", pika.BasicProperties(delivery_mode=2))
            channel.basic_qos(prefetch_count=3)
            taken = []
            channel.basic_consume(tools.QUEUE, lambda _, method, *rest: taken.append(method.delivery_tag))
            while len(taken) < 3:
                connection.process_data_events(1)
            channel.basic_ack(taken[0])
            connection.process_data_events(0)
            checks.until(lambda: api.get("channels") and api.get("consumers"), "the channel and its consumer are seen")
            tools.check(api, node, tools.TOOLS)
            tools.check(api, node, tools.CONNECTED)

    return fresh_broker_has_what_tools_need, broker_with_traffic_too, *terraform.scenarios(api)


def main():
    with brokers.posthouse_with_api(os.environ["POSTHOUSE"]) as (uri, api):
        checks.run(*scenarios(uri, Api(api)))


if __name__ == "__main__":
    main()

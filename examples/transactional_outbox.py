"""A transactional outbox: each change in the shop's database reaches the search index once and in order.

The change and its message are written in one transaction. After a crash, unconfirmed messages are sent again with
the same numbers, and the queue drops the duplicates.

    3 changes sent
    3 changes sent again after a crash
    3 changes applied
    the search index has lamp: 30, table: 120
"""

import json
import os
import sqlite3

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")


def change(shop, name, price):
    with shop:  # both or neither
        shop.execute("INSERT OR REPLACE INTO products VALUES (?, ?)", [name, price])
        shop.execute("INSERT INTO outbox (change) VALUES (?)", [json.dumps([name, price])])


def send(shop, channel):
    """Sends the changes in the outbox; returns their numbers, to be deleted from it."""
    numbers = []
    for number, text in shop.execute("SELECT number, change FROM outbox ORDER BY number"):
        headers = {"x-stream-publisher-reference": "shop", "x-stream-publishing-id": number}
        channel.basic_publish("", "changes", text, pika.BasicProperties(delivery_mode=2, headers=headers))
        numbers.append([number])
    return numbers


def apply(channel, search):
    count = 0
    for method, _, body in channel.consume("changes", inactivity_timeout=1):
        if method is None:
            return count
        name, price = json.loads(body)
        search[name] = price
        count += 1
        channel.basic_ack(method.delivery_tag)


shop = sqlite3.connect(":memory:")
shop.execute("CREATE TABLE products (name TEXT PRIMARY KEY, price INTEGER)")
shop.execute("CREATE TABLE outbox (number INTEGER PRIMARY KEY AUTOINCREMENT, change TEXT)")
change(shop, "lamp", 25)
change(shop, "table", 120)
change(shop, "lamp", 30)

with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    channel = connection.channel()
    channel.queue_declare("changes", durable=True, arguments={"x-publisher-deduplication": True})
    channel.confirm_delivery()
    print(len(send(shop, channel)), "changes sent")
    sent = send(shop, channel)
    print(len(sent), "changes sent again after a crash")
    with shop:
        shop.executemany("DELETE FROM outbox WHERE number = ?", sent)

    search = {}
    print(apply(channel, search), "changes applied")
    print("the search index has", ", ".join(f"{name}: {price}" for name, price in search.items()))
    channel.queue_delete("changes")  # this shop's numbers begin at 1 again the next time

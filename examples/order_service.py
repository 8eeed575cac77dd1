"""An order service on PostgreSQL: an order and its event are committed together, or neither is.

The shop writes only SQL. The warehouse is an ordinary consumer, and its queue is in the same database. The broker needs
a section `[database.shop]` with the `url` that `DATABASE_URL` has here.

    order 1 placed for 2 of the lamps
    order 2 refused: too few in stock
    order 3 placed for 1 of the lamps
    the warehouse ships order 1
    the warehouse ships order 3
    0 lamps are left
"""

import json
import os

import pika
import psycopg

URI = os.environ.get("AMQP_URI", "amqp://localhost")
DATABASE = os.environ.get("DATABASE_URL", "postgres:///shop")


def place(shop: psycopg.Connection, number: int, lamps: int) -> None:
    event = json.dumps({"order": number, "lamps": lamps}).encode()
    try:
        with shop.transaction():
            shop.execute("INSERT INTO orders VALUES (%s, %s)", [number, lamps])
            shop.execute(
                "INSERT INTO posthouse_outbox (exchange, routing_key, properties, body) VALUES (%s, %s, %s, %s)",
                ["shop", "order.placed", '{"content_type": "application/json"}', event],
            )
            shop.execute("UPDATE stock SET lamps = lamps - %s", [lamps])  # a failure takes the event back, too
        print(f"order {number} placed for {lamps} of the lamps")
    except psycopg.errors.CheckViolation:
        print(f"order {number} refused: too few in stock")


with psycopg.connect(DATABASE, autocommit=True) as shop, pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    shop.execute("CREATE TEMPORARY TABLE orders (number integer PRIMARY KEY, lamps integer)")
    shop.execute("CREATE TEMPORARY TABLE stock (lamps integer CHECK (lamps >= 0)); INSERT INTO stock VALUES (3)")
    channel = connection.channel()
    channel.exchange_declare("shop", "topic", durable=True)
    channel.queue_declare("warehouse", durable=True, arguments={"x-database": "shop"})
    channel.queue_bind("warehouse", "shop", "order.*")

    for number, lamps in [(1, 2), (2, 5), (3, 1)]:
        place(shop, number, lamps)

    for method, _, body in channel.consume("warehouse"):
        order = json.loads(body)["order"]
        print("the warehouse ships order", order)
        channel.basic_ack(method.delivery_tag)
        if order == 3:
            break
    [(left,)] = shop.execute("SELECT lamps FROM stock")
    print(left, "lamps are left")

"""Request and reply: a program sends a request through a queue, and gets the answer.

It need not know where the servers run, nor how many there are.

    6 * 7 = 42
    60 * 70 = 4200
"""

import json
import os
import threading

import pika

URI = os.environ.get("AMQP_URI", "amqp://localhost")


def calculator(ready):
    with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
        channel = connection.channel()
        channel.queue_declare("multiply", exclusive=True)
        ready.set()
        for method, question, body in channel.consume("multiply", inactivity_timeout=2):
            if method is None:
                break
            left, right = json.loads(body)
            same = pika.BasicProperties(correlation_id=question.correlation_id)
            channel.basic_publish("", question.reply_to, json.dumps(left * right), same)
            channel.basic_ack(method.delivery_tag)


def ask(connection, left, right):
    channel = connection.channel()
    answers = []
    # This name stands for the channel of whoever asks: there is no queue to declare.
    channel.basic_consume("amq.rabbitmq.reply-to", lambda *answer: answers.append(answer[3]), auto_ack=True)
    question = pika.BasicProperties(reply_to="amq.rabbitmq.reply-to", correlation_id=f"{left}*{right}")
    channel.basic_publish("", "multiply", json.dumps([left, right]), question)
    while not answers:
        connection.process_data_events(time_limit=1)
    channel.close()
    return json.loads(answers[0])


ready = threading.Event()
other = threading.Thread(target=calculator, args=[ready])
other.start()
ready.wait()
with pika.BlockingConnection(pika.URLParameters(URI)) as connection:
    print("6 * 7 =", ask(connection, 6, 7))
    print("60 * 70 =", ask(connection, 60, 70))
other.join()

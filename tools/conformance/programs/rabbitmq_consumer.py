"""A consumer of RabbitMQ that logs in plain text, and ends when its queue is empty: `PORT QUEUE FAULT`."""

import logging
import os
import signal
import sys

import pika

UNLUCKY = "order-10"


def consume(port, queue, fault):
    connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port))
    channel = connection.channel()
    acknowledges = fault != "crash-after-auto-ack"
    channel.basic_qos(prefetch_count=5)
    for method, properties, _ in channel.consume(queue, auto_ack=not acknowledges, inactivity_timeout=2):
        if method is None:
            break
        message = properties.message_id
        here = fault if message == UNLUCKY and not method.redelivered else ""
        logging.info("Received %s from %s", message, queue)
        if here == "crash-after-auto-ack":
            os.kill(os.getpid(), signal.SIGKILL)
        if here in ("requeue", "reject"):
            logging.warning("Requeued %s" if here == "requeue" else "Rejected %s", message)
            channel.basic_reject(method.delivery_tag, requeue=here == "requeue")
            continue
        logging.info("Handled %s", message)
        if here == "crash-before-ack":
            os.kill(os.getpid(), signal.SIGKILL)
        if acknowledges:
            channel.basic_ack(method.delivery_tag)
            channel.queue_declare(queue, passive=True)  # a round trip, after which the broker has the acknowledgement
    connection.close()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("pika").setLevel(logging.WARNING)
    consume(int(sys.argv[1]), *sys.argv[2:])

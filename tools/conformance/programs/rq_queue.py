import sys

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Queue, Worker

from conformance.programs.roles import produce, work

role, port = sys.argv[1:]
# A busy worker ends when its own server is gone for longer than it retries, as with Redis.
patience = {"retry": Retry(ConstantBackoff(1), 60)} if role == "worker" else {}
queue = Queue(connection=Redis("127.0.0.1", int(port), **patience))
if role == "worker":
    Worker([queue]).work(logging_level="ERROR")
else:
    produce(lambda numbers: queue.enqueue_many([Queue.prepare_data(work, (each,)) for each in numbers]))

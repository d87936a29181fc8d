"""Monitor a queue: `python monitor_queue.py MAPPING LOGS OUT`. Any source and sink of Spark will do, such as Kafka."""

import os
import sys

from pyspark.sql import SparkSession

from causalcast.audit import monitor_queue

mapping, logs, out = sys.argv[1:]
os.environ.setdefault("PYSPARK_PYTHON", sys.executable)  # the executors need causalcast
spark = SparkSession.builder.config("spark.sql.shuffle.partitions", 2).getOrCreate()

findings = monitor_queue(spark.readStream.text(logs), mapping, grace=60)

query = findings.writeStream.start(f"{out}/findings", "json", checkpointLocation=f"{out}/checkpoint")
query.awaitTermination()

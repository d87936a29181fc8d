import sys

from celery import Celery, group

from conformance.programs.roles import produce, work

role, port = sys.argv[1:]
app = Celery(broker=f"redis://127.0.0.1:{port}")
task = app.task(name="work")(work)
if role == "worker":
    app.worker_main(["--quiet", "worker", "--concurrency=1", f"--hostname=at{port}"])
else:
    produce(lambda numbers: group(task.s(each) for each in numbers).delay())

"""A shop in three releases: `RELEASE=1 gunicorn --pythonpath examples/web/shop --workers 3 shop`.

Release 1 has the first data model. Release 2 has the second one, and release 3 also migrates the data to it.
"""

import os
import threading
import time
from contextlib import suppress

import model_1
import model_2
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from prometheus_client import CONTENT_TYPE_LATEST, REGISTRY, generate_latest

from causalcast import GroupClosedError, datatypes
from causalcast.runtime.metrics import GroupCollector

RELEASE = int(os.environ.get("RELEASE", "1"))
MACHINES = os.environ.get("MACHINES", "").split()
COPIES = 2 if len(MACHINES) > 1 else 1

model = model_1 if RELEASE == 1 else model_2
replica = datatypes.SyncReplica(
    datatypes.worker(
        os.environ.get("DATA", "build/shop"),
        listen=os.environ.get("LISTEN", "127.0.0.1:7400"),
        join=MACHINES,
        catch_up=10,
    )
)


def product(request: HttpRequest, key: str) -> HttpResponse:
    with suppress(datatypes.TokenError, TimeoutError):
        replica.wait_for(request.COOKIES.get("seen", ""), timeout=20)
    with replica.batch():
        fields = replica.map("products").map(key)
        if request.method == "POST":
            model.visit(fields)
            if "like" in request.GET:
                model.like(fields)
            if "title" in request.GET:
                model.set_title(fields, request.GET["title"])
        response = JsonResponse({**model.describe(fields), "release": RELEASE})
    if request.method == "POST":
        try:
            replica.replicated(machines=COPIES, timeout=2)
        except TimeoutError:
            response.status_code = 202  # the write stays and spreads, but is not confirmed
    response.set_cookie("seen", replica.token())
    return response


def limit(request: HttpRequest) -> HttpResponse:
    if request.method == "POST":
        replica.map("settings")["limit"] = int(request.GET["value"])
    return JsonResponse(replica.map("settings").value)


def ready(_: HttpRequest) -> HttpResponse:
    problem = replica.why_not_ready()
    return HttpResponse(problem or "ready", status=503 if problem else 200, content_type="text/plain")


def members(_: HttpRequest) -> HttpResponse:
    return JsonResponse(replica.machines())


def metrics(_: HttpRequest) -> HttpResponse:
    return HttpResponse(generate_latest(), content_type=CONTENT_TYPE_LATEST)


REGISTRY.register(GroupCollector(replica.group))


def prepare() -> None:
    """Every worker does this at its start, beside its requests."""
    while replica.why_not_ready():
        time.sleep(0.1)
    replica.map("settings").setdefault("limit", 100)
    if RELEASE >= 3:
        with suppress(GroupClosedError):  # the worker has ended first, and its successor tries again
            replica.migrate(lambda: model_2.migrate(replica.map("products")))


urlpatterns = [
    path("products/<key>", product),
    path("limit", limit),
    path("readyz", ready),
    path("members", members),
    path("metrics", metrics),
]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["localhost", "127.0.0.1"])
application = get_wsgi_application()
threading.Thread(target=prepare, daemon=True).start()

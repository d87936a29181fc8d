"""A chat on Django Channels. A synchronous view and a management command can announce a text too."""

import os
import sys

from asgiref.sync import async_to_sync
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from channels.routing import ProtocolTypeRouter
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.management import BaseCommand, call_command
from django.http import HttpResponse
from django.urls import path

CONFIG = {"folder": os.environ["DATA"], "listen": os.environ["LISTEN"]}
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1"],
    CHANNEL_LAYERS={"default": {"BACKEND": "causalcast.web.channels.BusChannelLayer", "CONFIG": CONFIG}},
)


class Chat(AsyncWebsocketConsumer):
    async def connect(self):
        await self.channel_layer.group_add("lobby", self.channel_name)
        await self.accept()
        await self.send(f"worker {os.getpid()}")

    async def disconnect(self, _code):
        await self.channel_layer.group_discard("lobby", self.channel_name)

    async def receive(self, text_data):
        await self.channel_layer.group_send("lobby", {"type": "said", "text": text_data})

    async def said(self, message):
        await self.send(message["text"])


def announce(_request, text):
    async_to_sync(get_channel_layer().group_send)("lobby", {"type": "said", "text": text})
    return HttpResponse("sent")


class Announce(BaseCommand):
    def handle(self, **_options):
        announce(None, sys.argv[1])


urlpatterns = [path("announce/<text>", announce)]
app = ProtocolTypeRouter({"http": get_asgi_application(), "websocket": Chat.as_asgi()})

if __name__ == "__main__":
    call_command(Announce())

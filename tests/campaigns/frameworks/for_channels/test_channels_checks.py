"""The channel layer, against its specification and under a consumer: test_channels_checks.py URL. CI runs it."""

import asyncio
import sys
import time
import unittest
import uuid
from unittest import mock

import comparison
import flotta
import pages
from asgiref.testing import ApplicationCommunicator
from channels.exceptions import ChannelFull, MessageTooLarge
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from django.conf import settings
from django.test import override_settings
from flotta.contrib.channels import ChannelLayer
from flotta.contrib.django import Cache

URL = sys.argv.pop(1)
GUIDE = "how-to/frameworks/django-cache.md#use-flotta-as-the-layer-of-django-channels"


def new_layer(prefix=None, **options):
    return ChannelLayer(f"{URL}/app?timeout_ms=30000", prefix or uuid.uuid4().hex, **options)


class BlockingChecks(unittest.TestCase):
    def test_matches_memory_layer_under_races_and_outages(self):
        comparison.compare_all("channels", URL, range(1))

    def test_examples_of_the_page(self):
        pages.run_examples(GUIDE, URL)

    def test_layer_without_url_follows_the_default_cache(self):
        url = f"{URL}/app?timeout_ms=30000"

        def layer_of_site(location, key_prefix):
            cache = {"LOCATION": location, "KEY_PREFIX": key_prefix}
            with override_settings(CACHES={"default": cache}):
                return ChannelLayer()

        asyncio.run(layer_of_site(url, "other-").send("inbox", {"site": "other"}))
        asyncio.run(layer_of_site([url], "shop-").send("inbox", {"site": "shop"}))
        self.assertEqual(asyncio.run(new_layer("shop-asgi").receive("inbox")), {"site": "shop"})
        self.assertRaisesRegex(flotta.InvalidArgumentError, "no url in its CONFIG", ChannelLayer)

    def test_invalid_input(self):
        layer = new_layer()
        for call in (layer.send("a}b", {}), layer.send("a", "text"), layer.group_add("a!", "b"), layer.receive("")):
            self.assertRaises(TypeError, asyncio.run, call)
        self.assertEqual((layer.ChannelFull, layer.MessageTooLarge), (ChannelFull, MessageTooLarge))
        self.assertRaises(MessageTooLarge, asyncio.run, layer.send("a", {"data": bytes(8 << 20)}))
        self.assertRaisesRegex(flotta.InvalidArgumentError, "expiry must be above 0", new_layer, expiry=0)


class AsyncChecks(unittest.IsolatedAsyncioTestCase):
    async def test_consumers_get_group_messages(self):
        class Room(AsyncWebsocketConsumer):
            groups = ("room",)

            async def chat(self, event):
                await self.send(event["text"])

        sockets = [ApplicationCommunicator(Room.as_asgi(), {"type": "websocket"}) for _ in range(3)]
        for socket in sockets:
            await socket.send_input({"type": "websocket.connect"})
            self.assertEqual((await socket.receive_output(30))["type"], "websocket.accept")
        for text in "abc":
            await get_channel_layer().group_send("room", {"type": "chat", "text": text})
        for socket in sockets:
            self.assertEqual([(await socket.receive_output(30))["text"] for _ in range(3)], ["a", "b", "c"])
            await socket.send_input({"type": "websocket.disconnect", "code": 1000})
            await socket.wait(30)

    async def test_competing_workers_get_each_message_once(self):
        async def work():
            layer = new_layer("workers")
            numbers = []
            while (message := await layer.receive("jobs"))["n"] is not None:
                numbers.append(message["n"])
            return numbers

        workers = asyncio.gather(work(), work(), work())
        sender = new_layer("workers")
        for number in [*range(20), None, None, None]:
            await sender.send("jobs", {"n": number})
        received = await workers
        self.assertEqual(sorted(number for numbers in received for number in numbers), list(range(20)))
        self.assertEqual(received, [sorted(numbers) for numbers in received])

    async def test_receive_cancelled_during_a_claim_loses_nothing(self):
        async def cancel_and_delete(*arguments, **options):
            receiver.cancel()
            return await delete(*arguments, **options)

        delete = flotta.AsyncTable.delete
        layer = new_layer()
        await layer.send("jobs", {"n": 1})
        await layer.send("jobs", {"n": 2})
        with mock.patch.object(flotta.AsyncTable, "delete", cancel_and_delete):
            receiver = asyncio.create_task(layer.receive("jobs"))
            await asyncio.wait([receiver])
        self.assertTrue(receiver.cancelled())
        self.assertEqual([await layer.receive("jobs"), await layer.receive("jobs")], [{"n": 1}, {"n": 2}])

    async def test_receive_retries_a_claim_whose_reply_was_lost(self):
        async def lose_reply(*arguments, **options):
            patch.stop()
            await flotta.AsyncTable.delete(*arguments, **options)
            raise flotta.OutcomeUnknownError("the reply was lost")

        layer = new_layer()
        await layer.send("jobs", {"n": 1})
        await layer.send("jobs", {"n": 2})
        patch = mock.patch.object(flotta.AsyncTable, "delete", lose_reply)
        patch.start()
        with self.assertLogs("flotta.contrib.channels"):
            self.assertEqual(await layer.receive("jobs"), {"n": 1})

    async def test_finished_channels_leave_no_reader(self):
        layer = new_layer()
        for channel in ("reply", await layer.new_channel("x" * 33)):  # the longest prefix of channels_redis
            await layer.send(channel, {})
            await layer.receive(channel)
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(layer.receive("silent"), 0.05)
        self.assertEqual(layer._readers, {})

    async def test_woken_receiver_keeps_its_reader(self):
        layer = new_layer()
        channel = await layer.new_channel()
        receivers = [asyncio.create_task(layer.receive(channel)) for _ in range(2)]
        await layer.send(channel, {"n": 1})
        await asyncio.wait(receivers, return_when=asyncio.FIRST_COMPLETED)
        self.assertEqual(len(layer._readers), 1)  # a second reader would deliver the same rows
        await layer.send(channel, {"n": 2})
        self.assertCountEqual(await asyncio.gather(*receivers), [{"n": 1}, {"n": 2}])

    async def test_fast_clock_gives_a_warning(self):
        layer = new_layer("clock")
        await layer.send("jobs", {"n": 1})
        await new_layer("clock", expiry=3600).send("jobs", {"n": 2})
        fast_clock = mock.Mock(wraps=time, time=lambda: time.time() + 120)
        with (
            mock.patch("flotta.contrib._channel_reader.time", fast_clock),
            self.assertLogs("flotta.contrib.channels") as logs,
        ):
            self.assertEqual(await layer.receive("jobs"), {"n": 2})
        self.assertIn("check this machine's clock", logs.output[0])

    async def test_receive_raises_a_permanent_error(self):
        denied = flotta.PermissionDeniedError("denied")
        with mock.patch.object(flotta.AsyncTable, "scan", side_effect=denied), self.assertRaises(type(denied)):
            await new_layer().receive("jobs")

    async def test_channels_of_a_process_share_their_capacity(self):
        layer = new_layer(capacity=1, channel_capacity={"specific.*": 2})
        first = await layer.new_channel()
        second = await layer.new_channel()
        await layer.send(first, {"n": 1})
        await layer.send(second, {"n": 2})
        with self.assertRaises(ChannelFull):
            await layer.send(first, {"n": 3})
        self.assertEqual([await layer.receive(second), await layer.receive(first)], [{"n": 2}, {"n": 1}])

    async def test_messages_and_members_expire(self):
        brief = new_layer("expiry", expiry=0.05, group_expiry=0.05)
        lasting = new_layer("expiry", capacity=1)
        await brief.send("jobs", {"n": 1})
        await brief.group_add("group", "jobs")
        await asyncio.sleep(0.2)
        await lasting.group_send("group", {"n": 2})
        await lasting.send("jobs", {"n": 3})
        self.assertEqual(await lasting.receive("jobs"), {"n": 3})

    async def test_clearing_a_django_cache_spares_it(self):
        layer = new_layer()
        await layer.group_add("group", "jobs")
        await Cache(f"{URL}/app?timeout_ms=30000", {}).aclear()
        await layer.group_send("group", {"n": 1})
        await layer.send("jobs", {"n": 2})
        self.assertEqual(await layer.receive("jobs"), {"n": 1})

    async def test_sending_in_a_transaction_is_refused(self):
        layer = new_layer()

        async def send(_):
            await layer.send("jobs", {"n": 1})

        async with flotta.AsyncClient(URL, timeout_ms=30_000) as client:
            with self.assertRaisesRegex(flotta.InvalidArgumentError, "channel layer cannot be part of a transaction"):
                await client.transact(send)
        await layer.send("jobs", {"n": 2})
        self.assertEqual(await layer.receive("jobs"), {"n": 2})

    async def test_flush_spares_other_rows(self):
        flushed = new_layer("a")
        other = new_layer("a:b")
        for layer in (flushed, other):
            await layer.group_add("group", "process!a")
            await layer.send("process!a", {"n": 1})
        await flushed.send("process!b", {})
        await flushed.receive("process!b")  # buffers the other message
        await flushed.flush()
        await flushed.group_send("group", {"n": 2})
        await flushed.send("process!a", {"n": 3})
        self.assertEqual([await flushed.receive("process!a"), await other.receive("process!a")], [{"n": 3}, {"n": 1}])


if __name__ == "__main__":
    documented: dict[str, object] = {}
    exec(pages.blocks(GUIDE, "python", URL), {}, documented)
    settings.configure(**documented)
    unittest.main()

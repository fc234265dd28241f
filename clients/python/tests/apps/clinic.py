"""A Django application with handlers. The model can only be defined after `django.setup()`."""

import os

from django.db import connection, models

import quipu

bus = quipu.Bus("clinic")
visits = bus.queue("visits")


class Visit(models.Model):
    deliveries = models.IntegerField()

    class Meta:
        app_label = "clinic"


@visits.on(topic=os.environ["TOPIC"], type="thread")
def in_thread(meta: quipu.Meta) -> None:
    assert connection.queries == []
    Visit.objects.create(deliveries=meta.deliveries)


@visits.on(topic=os.environ["TOPIC"], type="coroutine")
async def in_coroutine(meta: quipu.Meta) -> None:
    await Visit.objects.acreate(deliveries=meta.deliveries)

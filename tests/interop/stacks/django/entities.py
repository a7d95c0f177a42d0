from django.db import connection, transaction

from shop.models import OutboxEvent

events = [OutboxEvent(event_type="order.paid", ordering_key="order-7", payload=str(number)) for number in range(10)]
with transaction.atomic(), connection.cursor() as cursor:
    for event in events[:5]:
        event.save()
    OutboxEvent.objects.bulk_create(events[5:])
    cursor.execute("select before_commit()")

for event in events:
    event.refresh_from_db(fields=["event_id"])

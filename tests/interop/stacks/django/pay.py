import os

from django.db import connection, transaction

from shop.models import Order

payload = os.environ["PAYLOAD"]
for order_id in [7, 7, 8]:
    with transaction.atomic(), connection.cursor() as cursor:
        # block 2
        transaction.set_rollback(order_id == 8)

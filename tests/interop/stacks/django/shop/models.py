import uuid

from django.db import models


# block 3


class Order(models.Model):
    class Meta:
        db_table = "orders"

    id = models.IntegerField(primary_key=True)
    status = models.TextField()

from django.db import models


class Order(models.Model):
    class Meta:
        db_table = "orders"

    id = models.IntegerField(primary_key=True)
    status = models.TextField()

from django.test import TestCase

from shop.models import Order


# Django builds the test database only if a test needs it.
class OrderTest(TestCase):
    def test_there_are_no_orders_at_first(self):
        self.assertEqual(Order.objects.count(), 0)

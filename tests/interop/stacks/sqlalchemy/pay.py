import os

from sqlalchemy import text

import database
from models import Order


def pay(session, order_id, payload):
    # block 3


def write(session):
    for order_id in [7, 7, 8]:
        with session.begin() as transaction:
            pay(session, order_id, os.environ["PAYLOAD"])
            if order_id == 8:
                transaction.rollback()


if __name__ == "__main__":
    database.with_session(write)

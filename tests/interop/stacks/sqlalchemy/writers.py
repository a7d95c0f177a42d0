"""Eight writers pay the same order at once. Half of them send their update before the append, the others at the commit."""

from concurrent.futures import ThreadPoolExecutor

from sqlalchemy import create_engine, event
from sqlalchemy.orm import Session

import database
from models import Order
from pay import pay

WRITERS = 8
TRANSACTIONS_PER_WRITER = 25

engine = create_engine(database.URL, pool_size=WRITERS)


# The update stores the event's payload in place of "paid", so that the test can match each update with its event.
@event.listens_for(Order.status, "set", retval=True)
def store_payload(order, *_):
    return Session.object_session(order).info["payload"]


def write(writer):
    for number in range(TRANSACTIONS_PER_WRITER):
        payload = f"[{writer}, {number}]"
        with Session(engine, autoflush=writer % 2 == 0, info={"payload": payload}) as session, session.begin():
            pay(session, 7, payload)


with ThreadPoolExecutor(WRITERS) as pool:
    list(pool.map(write, range(WRITERS)))

"""Connects with the driver that DRIVER names, so that the same code runs on psycopg and on asyncpg."""

import asyncio
import os

from sqlalchemy import create_engine, make_url
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

URL = make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+" + os.environ["DRIVER"])


def with_session(work):
    if URL.get_driver_name() == "asyncpg":
        asyncio.run(with_async_session(work))
    else:
        with Session(create_engine(URL)) as session:
            work(session)


async def with_async_session(work):
    engine = create_async_engine(URL)
    async with AsyncSession(engine) as session:
        await session.run_sync(work)
    await engine.dispose()

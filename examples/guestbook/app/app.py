"""A guest book: POST / adds an entry, GET / lists the entries."""
import os
from contextlib import asynccontextmanager
from pathlib import Path

import asyncpg
from aiohttp import web

HOST = os.environ["DATABASE_HOST"]
PASSWORD = Path(os.environ["DATABASE_PASSWORD_FILE"]).read_text().strip()

routes = web.RouteTableDef()


@asynccontextmanager
async def database():
    connection = await asyncpg.connect(host=HOST, user="postgres", password=PASSWORD, timeout=5)
    try:
        await connection.execute("CREATE TABLE IF NOT EXISTS entries (id serial, entry text)")
        yield connection
    finally:
        await connection.close()


@routes.get("/")
async def list_entries(request):
    async with database() as connection:
        rows = await connection.fetch("SELECT entry FROM entries ORDER BY id")
    return web.Response(text="".join(row["entry"] + "\n" for row in rows))


@routes.post("/")
async def add_entry(request):
    async with database() as connection:
        await connection.execute("INSERT INTO entries (entry) VALUES ($1)", await request.text())
    return web.Response(status=201)


@routes.get("/health")
async def health(request):
    """Does not ask the database: a new task of the application would not repair that."""
    return web.Response(text="ok\n")


app = web.Application()
app.add_routes(routes)
web.run_app(app, port=8080)

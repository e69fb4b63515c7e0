FROM python:3.11-slim
RUN pip install --no-cache-dir aiohttp asyncpg
COPY app.py /app.py
USER nobody
CMD ["python", "/app.py"]

"""The four programs of the tutorial: ROLE PORT [REGISTRY]. Each registers the address of its eth0."""
import fcntl
import json
import socket
import struct
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

ROLE, PORT, *REGISTRY = sys.argv[1:]
SIOCGIFADDR = 0x8915

registered = set()


def own_address():
    answer = fcntl.ioctl(socket.socket(), SIOCGIFADDR, struct.pack("256s", b"eth0"))
    return f"{socket.inet_ntoa(answer[20:24])}:{PORT}"


def get(address, path="/"):
    with urlopen(f"http://{address}{path}", timeout=5) as answer:
        return json.load(answer)


def respond(path):
    if ROLE == "registry":
        if path != "/":
            registered.add(tuple(path[1:].split("/")))
        return sorted(address for role, address in registered if role == "provider")
    if ROLE == "consumer":
        return {"consumer": own_address(), "providers": [get(provider) for provider in get(REGISTRY[0])]}
    if ROLE == "gateway":
        return {"gateway": own_address(), **get("consumer:8081")}
    return own_address()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps(respond(self.path)).encode()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)


def register():
    while REGISTRY:
        try:
            return get(REGISTRY[0], f"/{ROLE}/{own_address()}")
        except OSError:
            time.sleep(0.5)


threading.Thread(target=register, daemon=True).start()
ThreadingHTTPServer(("0.0.0.0", int(PORT)), Handler).serve_forever()

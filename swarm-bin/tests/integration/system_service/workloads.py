"""The servers and the client of the system service tests."""

import os
import signal
import socket
import sys
import threading
import time


def serve():
    """Answers slowly. On SIGTERM it finishes its requests, then says goodbye over the network."""

    def answer(connection):
        with connection:
            time.sleep(0.5)
            connection.sendall(socket.gethostname().encode())

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with socket.create_server(("", 80)) as listener:
            while True:
                threading.Thread(target=answer, args=listener.accept()[:1]).start()
    except KeyboardInterrupt:
        for thread in threading.enumerate()[1:]:
            thread.join()
        socket.socket(type=socket.SOCK_DGRAM).sendto(socket.gethostname().encode(), ("192.168.99.1", 7000))


def goodbyes():
    listener = socket.socket(type=socket.SOCK_DGRAM)
    listener.bind(("", 7000))
    while True:
        print(listener.recv(100).decode(), flush=True)


def load(*ports):
    """Keeps several requests in flight until SIGTERM, and prints one line for each."""

    def request(port):
        try:
            with socket.create_connection(("192.168.99.1", port), 15) as connection:
                result = connection.recv(100).decode() or "lost: closed"
        except OSError as error:
            result = f"lost: {error}"
        os.write(1, f"{port} {result}\n".encode())

    stop = []
    signal.signal(signal.SIGTERM, lambda *_: stop.append(True))
    while not stop:
        for port in ports:
            threading.Thread(target=request, args=[port]).start()
        time.sleep(0.05)


def dns(address):
    """Answers every query for an IPv4 address with the server's own."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, 53))
    while True:
        query, client = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        count = question[-3] == 1
        record = bytes.fromhex("c00c 0001 0001 00000000 0004") + socket.inet_aton(address)
        server.sendto(query[:2] + bytes([0x81, 0x80, 0, 1, 0, count, 0, 0, 0, 0]) + question + record * count, client)


globals()[sys.argv[1]](*sys.argv[2:])

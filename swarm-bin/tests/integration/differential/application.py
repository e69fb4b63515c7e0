# An application that looks up names, connects, and picks an address to announce. It runs in a task or on a machine, and
# prints what it experiences as lines of `KEY VALUE`. Addresses are printed as classes, which two swarms have in common.
#
#   application.py first-addresses NAME     how many replicas get the first address of a lookup
#   application.py forwarded-names          the answers to questions that only the upstream server can answer
#   application.py own-address PEER         the address that each of the usual rules picks
#   application.py connect HOST PORT COUNT  the replicas that answer, and the source addresses that they see
import array
import fcntl
import ipaddress
import os
import socket
import struct
import sys

A, SOA, TXT, AAAA = 1, 6, 16, 28
SIOCGIFCONF = 0x8912
IFREQ_SIZE = 40
TIMEOUT = 20

# A random order leaves one of two replicas without any of these lookups with a probability of 2^-99.
LOOKUPS = 100

# The first match counts.
CLASSES = {
    "192.168.99.1/32": "host",
    "172.18.0.1/32": "gateway",
    "172.18.0.0/16": "gateway bridge",
    "10.0.0.0/24": "ingress",
    "10.1.0.0/24": "overlay",
}


def first_addresses(name):
    for library, resolve in ("glibc", resolve_with_glibc), ("musl", resolve_like_musl):
        addresses = {resolve(name) for _ in range(LOOKUPS)}
        print(library, len(addresses), "replicas")


def forwarded_names():
    try:
        print("without-dot", resolve_with_glibc("nas"))
    except socket.gaierror:
        print("without-dot not found")

    addresses, texts, authorities = query("public.example", A, TXT, SOA)
    for address in addresses:
        print("alias.a", classify(socket.inet_ntoa(address)))
    print("alias.txt", len(texts), "record")
    print("alias.soa", len(authorities), "record")


def own_address(peer):
    # Java lists the interfaces in the reverse order of SIOCGIFCONF.
    interfaces = list(reversed(list_interfaces()))
    private = [address for _, address in interfaces if ipaddress.ip_address(address).is_private]
    _, with_lowest_index = min(interfaces)

    print("java.local-host", classify(resolve_with_glibc(socket.gethostname())))
    print("java.lowest-index", classify(with_lowest_index))
    print("java.first-private", classify(private[0]))

    for address in os.popen("hostname -i").read().split():
        print("hostname-i", classify(address))

    for key, destination in ("udp-to-peer", peer), ("udp-to-outside", "192.0.2.1"):
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.connect((destination, 9))
            print(key, classify(udp.getsockname()[0]))


def connect(host, port, count):
    for _ in range(int(count)):
        with socket.create_connection((host, int(port)), TIMEOUT) as connection:
            own = connection.getsockname()[0]
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            response = connection.makefile().read()

        replica, source = response.splitlines()[-1].split(" answers ")
        print("replica", replica)
        print("source", "own" if source == own else classify(source))


def classify(address):
    for subnet, name in CLASSES.items():
        if ipaddress.ip_address(address) in ipaddress.ip_network(subnet):
            return name
    return address


def resolve_with_glibc(name):
    return socket.getaddrinfo(name, 80, type=socket.SOCK_STREAM)[0][4][0]


def resolve_like_musl(name):
    """musl asks for both IP versions at once, and keeps the order of the IPv4 addresses."""
    addresses, _ = query(name, A, AAAA)
    return socket.inet_ntoa(addresses[0])


def query(name, *kinds):
    """Sends one query for each record type at once, and returns the data of the answers to each."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(TIMEOUT)
        udp.connect(("127.0.0.11", 53))

        # The type is also the ID of the query, because the responses may arrive in any order.
        for kind in kinds:
            header = struct.pack("!6H", kind, 0x100, 1, 0, 0, 0)
            udp.send(header + labels + struct.pack("!BHH", 0, kind, 1))
        responses = [udp.recv(1500) for _ in kinds]

    by_kind = {int.from_bytes(response[:2], "big"): response for response in responses}
    return [parse_answers(by_kind[kind]) for kind in kinds]


def parse_answers(response):
    (count,) = struct.unpack_from("!H", response, 6)
    offset = skip_name(response, 12) + 4

    answers = []
    for _ in range(count):
        offset = skip_name(response, offset) + 10
        (length,) = struct.unpack_from("!H", response, offset - 2)
        answers.append(response[offset:offset + length])
        offset += length
    return answers


def skip_name(response, offset):
    while 0 < response[offset] < 0xC0:
        offset += 1 + response[offset]

    is_pointer = response[offset] != 0
    return offset + (2 if is_pointer else 1)


def list_interfaces():
    """Returns the index and the IPv4 address of each interface except loopback, in the order of SIOCGIFCONF."""
    buffer = array.array("B", bytes(100 * IFREQ_SIZE))
    pointer, capacity = buffer.buffer_info()
    with socket.socket() as any_socket:
        result = fcntl.ioctl(any_socket, SIOCGIFCONF, struct.pack("iP", capacity, pointer))
    size, _ = struct.unpack("iP", result)

    interfaces = []
    for offset in range(0, size, IFREQ_SIZE):
        name, address = struct.unpack_from("16s4x4s", buffer, offset)
        name = name.rstrip(b"\0").decode()
        if name != "lo":
            interfaces.append((socket.if_nametoindex(name), socket.inet_ntoa(address)))
    return interfaces


COMMANDS = {
    "first-addresses": first_addresses,
    "forwarded-names": forwarded_names,
    "own-address": own_address,
    "connect": connect,
}
COMMANDS[sys.argv[1]](*sys.argv[2:])

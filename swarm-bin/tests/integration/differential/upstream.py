# A DNS server outside of the swarm, at the address in its argument. It resolves `outside.example` to that address, so a
# response shows which server was asked. It also knows a machine in the LAN and a public domain, and responds to all other
# queries with NXDOMAIN.
import socket
import struct
import sys

A, SOA, TXT = 1, 6, 16

address = sys.argv[1]
records = {
    (b"\7outside\7example\0", A): socket.inet_aton(address),
    (b"\3nas\0", A): socket.inet_aton("192.0.2.9"),
    (b"\6public\7example\0", TXT): b"\6v=spf1",
    (b"\6public\7example\0", SOA): b"\2ns\0\4root\0" + struct.pack("!5I", 1, 60, 60, 60, 60),
}

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((address, 53))

while True:
    query, client = server.recvfrom(1500)
    question = query[12:query.index(0, 12) + 5]
    name, kind = question[:-4], int.from_bytes(question[-4:-2], "big")

    if data := records.get((name, kind)):
        header = b"\x81\x80\0\1\0\1\0\0\0\0"
        record = b"\xc0\x0c" + struct.pack("!HHIH", kind, 1, 0, len(data)) + data
    else:
        header, record = b"\x81\x83\0\1\0\0\0\0\0\0", b""
    server.sendto(query[:2] + header + question + record, client)

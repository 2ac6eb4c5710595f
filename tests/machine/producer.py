"""Produce, version 3, with acks=all.

A library would need a network to the guest. This runs on the host, over any stream, so the record
of acknowledgements survives a power cut, and the load costs no emulated CPU.
"""

import socket
import struct
import time
from collections.abc import Mapping, Sequence


def produce(
    connection: socket.socket, topic: str, batches: Mapping[int, Sequence[str]]
) -> dict[int, int]:
    """Writes a batch of values to each partition, and returns the base offset of each."""
    name = struct.pack(">h", len(topic)) + topic.encode()
    # API key, version, correlation id, client id, transactional id, acks, timeout, topics.
    request = struct.pack(">hhihhhii", 0, 3, 0, -1, -1, -1, 300_000, 1)
    request += name + struct.pack(">i", len(batches))
    for partition, values in batches.items():
        batch = encode_batch(values)
        request += struct.pack(">ii", partition, len(batch)) + batch
    connection.sendall(struct.pack(">i", len(request)) + request)

    [size] = struct.unpack(">i", receive(connection, 4))
    # The partitions stand between their count and the throttle time.
    partitions = receive(connection, size)[12 + len(name) : -4]
    offsets = {}
    for partition, error, offset, _ in struct.iter_unpack(">ihqq", partitions):
        assert error == 0, f"{topic}-{partition} answered with error {error}"
        offsets[partition] = offset
    assert offsets.keys() == batches.keys(), f"answers for {[*offsets]}, not {[*batches]}"
    return offsets


def receive(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (chunk := connection.recv(size - len(data))):
            raise ConnectionError("the connection was closed")
        data += chunk
    return data


def encode_batch(values: Sequence[str]) -> bytes:
    now, count = time.time_ns() // 1_000_000, len(values)
    # Attributes, last offset delta, two timestamps, producer id, epoch, sequence, count.
    body = struct.pack(">hiqqqhii", 0, count - 1, now, now, -1, -1, -1, count)
    for index, value in enumerate(map(str.encode, values)):
        # Attributes, timestamp delta, offset delta, no key, the value, no headers.
        record = b"\0\0" + varint(index) + varint(-1) + varint(len(value)) + value + b"\0"
        body += varint(len(record)) + record
    # Base offset, length, leader epoch, magic, checksum.
    return struct.pack(">qiibI", 0, 9 + len(body), -1, 2, crc32c(body)) + body


def varint(number: int) -> bytes:
    zigzag, encoded = (number << 1) ^ (number >> 63), b""
    while zigzag > 0x7F:
        encoded += bytes([zigzag & 0x7F | 0x80])
        zigzag >>= 7
    return encoded + bytes([zigzag])


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]

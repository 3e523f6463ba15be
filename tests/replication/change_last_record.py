"""Changes the time of the last record in a stopped node's log, and corrects its CRC (docs/dev/formats.md).

The log then looks as if another copy of the primary had written that record.
"""

import struct
import sys
from pathlib import Path

SEGMENT_HEADER_BYTES = 48
RECORD = 1
AT_TYPE, AT_TIME = 8, 17


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def records(data):
    at = SEGMENT_HEADER_BYTES
    while at + AT_TYPE < len(data) and (length := struct.unpack_from("<I", data, at + 4)[0]):
        if data[at + AT_TYPE] == RECORD:
            yield at, at + length
        at += length


segment = max(path for path in Path(sys.argv[1]).glob("*.aof") if any(records(path.read_bytes())))
content = bytearray(segment.read_bytes())
*_, (start, end) = records(content)
content[start + AT_TIME] ^= 1
struct.pack_into("<I", content, start, crc32c(content[start + 4 : end]))
segment.write_bytes(content)

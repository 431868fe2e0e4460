"""The checks of docs/reference/clients.md, "HTTP/2 libraries and proxies", with gRPC's C core.

Each argument is a gRPC target. The few messages are encoded by hand, so no code is generated.
"""

import queue
import sys

import grpc

TIMEOUT_SECONDS = 60
LARGE = b"v" * (1 << 20)
LARGE_KEYS = 8
CALLS = 200


def varint(number):
    if number < 128:
        return bytes([number])
    return bytes([number & 127 | 128]) + varint(number >> 7)


def encode(fields):
    """A protobuf message from field numbers with integers or bytes."""
    message = b""
    for number, value in fields.items():
        if isinstance(value, int):
            message += varint(number << 3) + varint(value)
        else:
            message += varint(number << 3 | 2) + varint(len(value)) + value
    return message


def decode(message):
    """The list of values of each field number."""
    position, fields = 0, {}

    def next_varint():
        nonlocal position
        byte = message[position]
        position += 1
        return byte if byte < 128 else byte & 127 | next_varint() << 7

    while position < len(message):
        tag, value = next_varint(), next_varint()
        if tag & 7 == 2:
            value, position = message[position : position + value], position + value
        fields.setdefault(tag >> 3, []).append(value)
    return fields


def start(channel, method, request):
    call = channel.unary_unary("/etcdserverpb." + method, encode, decode)
    return call.future(request, timeout=TIMEOUT_SECONDS)


def stream(channel, method):
    """The queue for the requests of a new stream, and its responses."""
    requests = queue.Queue()
    call = channel.stream_stream("/etcdserverpb." + method, encode, decode)
    return requests, call(iter(requests.get, None), timeout=TIMEOUT_SECONDS)


def put(channel, key, value):
    start(channel, "KV/Put", {1: key, 2: value}).result()


def values(key_values):
    return [decode(key_value)[5][0] for key_value in key_values]


def watch(channel):
    requests, responses = stream(channel, "Watch/Watch")
    requests.put({1: encode({1: b"watched"})})
    assert next(responses)[3] == [1], "the watch is not created"
    return responses


def expect_event(channel, responses, value):
    put(channel, b"watched", value)
    [event] = next(responses)[11]
    assert values(decode(event)[2]) == [value]


def put_and_get(channel):
    put(channel, b"key", b"value")
    for call in [start(channel, "KV/Range", {1: b"key"}) for _ in range(CALLS)]:
        assert values(call.result()[2]) == [b"value"]


def large_range(channel):
    for number in range(LARGE_KEYS):
        put(channel, b"large/%d" % number, LARGE)
    response = start(channel, "KV/Range", {1: b"large/", 2: b"large0"}).result()
    assert values(response[2]) == [LARGE] * LARGE_KEYS


def refusal(channel):
    call = start(channel, "KV/Range", {1: b"key", 4: 1 << 40})
    assert call.code() == grpc.StatusCode.OUT_OF_RANGE, call.code()
    assert call.details() == "etcdserver: mvcc: required revision is a future revision"


def events(channel):
    responses = watch(channel)
    for value in [b"first", LARGE, b"last"]:
        expect_event(channel, responses, value)
    responses.cancel()


def keep_alive(channel):
    [lease] = start(channel, "Lease/LeaseGrant", {1: 60}).result()[2]
    requests, responses = stream(channel, "Lease/LeaseKeepAlive")
    for _ in range(2):
        requests.put({1: lease})
        assert next(responses)[3] == [60]
    requests.put(None)
    assert list(responses) == []


def cancellation(channel):
    responses = watch(channel)
    watch(channel).cancel()
    calls = [start(channel, "KV/Range", {1: b"large/0"}) for _ in range(CALLS)]
    calls[0].result()
    for call in calls:
        call.cancel()
    expect_event(channel, responses, b"after")
    responses.cancel()
    large_range(channel)


CHECKS = [put_and_get, large_range, refusal, events, keep_alive, cancellation]
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
for target in sys.argv[1:]:
    with grpc.insecure_channel(target, OPTIONS) as connected:
        for check in CHECKS:
            check(connected)
    print(len(CHECKS), "passed with", target)

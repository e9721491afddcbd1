"""gRPC through a proxy, between a client and a server that nobody here wrote: grpcio.

Prints where its server listens, and reads the address of a proxy before it from standard input. Messages
are plain bytes, so that nothing has to be generated.
"""

import sys
import threading
from concurrent import futures

import grpc

PATIENCE = 20
SERVICE = "test.Echo"
cancelled = threading.Event()


def unary(message, context):
    context.send_initial_metadata((("x-asked", dict(context.invocation_metadata())["x-asked"]),))
    context.set_trailing_metadata((("x-length", str(len(message))), ("x-raw-bin", bytes(range(256)))))
    return message


def count(message, context):
    for number in range(int(message)):
        yield b"%d" % number


def total(messages, context):
    return b"%d" % sum(len(message) for message in messages)


def echo(messages, context):
    yield from messages


def fail(message, context):
    context.set_trailing_metadata((("x-why", "asked"),))
    context.abort(grpc.StatusCode.FAILED_PRECONDITION, "as asked: 100 % 梁鑫")


def fail_later(message, context):
    yield b"one"
    context.abort(grpc.StatusCode.DATA_LOSS, "after one")


def hang(message, context):
    context.add_callback(cancelled.set)
    cancelled.wait(PATIENCE)
    return b"too late"


handlers = {
    "Unary": grpc.unary_unary_rpc_method_handler(unary),
    "Count": grpc.unary_stream_rpc_method_handler(count),
    "Total": grpc.stream_unary_rpc_method_handler(total),
    "Echo": grpc.stream_stream_rpc_method_handler(echo),
    "Fail": grpc.unary_unary_rpc_method_handler(fail),
    "FailLater": grpc.unary_stream_rpc_method_handler(fail_later),
    "Hang": grpc.unary_unary_rpc_method_handler(hang),
}
unlimited = [("grpc.max_receive_message_length", -1)]
server = grpc.server(futures.ThreadPoolExecutor(20), options=unlimited)
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, handlers)])
print(server.add_insecure_port("127.0.0.1:0"), flush=True)
server.start()
channel = grpc.insecure_channel(sys.stdin.readline().strip(), options=unlimited)


def method(kind, name):
    return getattr(channel, kind)(f"/{SERVICE}/{name}")


def status_of(call):
    """The error that a call ends with."""
    try:
        result = call()
        raise AssertionError(f"it was to fail, and brought {result}")
    except grpc.RpcError as error:
        return error


def one_message_each_way():
    for message in [b"", b"x", bytes(5_000_000)]:
        metadata = (("x-asked", "client"),)
        answer, call = method("unary_unary", "Unary").with_call(message, metadata=metadata, timeout=PATIENCE)
        assert answer == message
        told = dict(call.initial_metadata())
        assert told["x-asked"] == "client" and told["basic-node"] == "n1", told
        trailers = dict(call.trailing_metadata())
        assert trailers == {"x-length": str(len(message)), "x-raw-bin": bytes(range(256))}, trailers
        assert call.code() is grpc.StatusCode.OK


def compressed():
    message = b"x" * 100_000
    call = method("unary_unary", "Unary")
    metadata = (("x-asked", "client"),)
    assert call(message, metadata=metadata, compression=grpc.Compression.Gzip, timeout=PATIENCE) == message


def many_messages_one_way():
    answers = list(method("unary_stream", "Count")(b"1000", timeout=PATIENCE))
    assert answers == [b"%d" % number for number in range(1000)]
    messages = (bytes(number) for number in range(1000))
    assert method("stream_unary", "Total")(messages, timeout=PATIENCE) == b"%d" % sum(range(1000))


def messages_in_turn():
    """Each message is sent only when the one before has come back."""
    came = threading.Semaphore(1)

    def messages():
        for number in range(100):
            assert came.acquire(timeout=PATIENCE)
            yield b"%d" % number

    answers = []
    for answer in method("stream_stream", "Echo")(messages(), timeout=PATIENCE):
        answers.append(answer)
        came.release()
    assert answers == [b"%d" % number for number in range(100)]


def errors_of_the_server():
    error = status_of(lambda: method("unary_unary", "Fail")(b"", timeout=PATIENCE))
    assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert error.details() == "as asked: 100 % 梁鑫", error.details()
    assert dict(error.trailing_metadata())["x-why"] == "asked"
    answers = method("unary_stream", "FailLater")(b"", timeout=PATIENCE)
    assert next(answers) == b"one"
    error = status_of(lambda: next(answers))
    assert (error.code(), error.details()) == (grpc.StatusCode.DATA_LOSS, "after one")
    error = status_of(lambda: method("unary_unary", "Missing")(b"", timeout=PATIENCE))
    assert error.code() is grpc.StatusCode.UNIMPLEMENTED


def a_deadline():
    error = status_of(lambda: method("unary_unary", "Hang")(b"", timeout=0.3))
    assert error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    assert cancelled.wait(PATIENCE), "the server was to learn that nobody waits"


def many_at_once():
    echo = method("stream_stream", "Echo")
    unary = method("unary_unary", "Unary")
    metadata = (("x-asked", "client"),)
    with futures.ThreadPoolExecutor(50) as pool:
        def talk(number):
            message = b"%d" % number * 1000
            assert unary(message, metadata=metadata, timeout=PATIENCE) == message
            assert list(echo(iter([message] * 3), timeout=PATIENCE)) == [message] * 3
        for talked in [pool.submit(talk, number) for number in range(500)]:
            talked.result()


def a_server_that_is_gone():
    server.stop(None).wait()
    error = status_of(lambda: method("unary_unary", "Unary")(b"", timeout=PATIENCE))
    assert error.code() is grpc.StatusCode.UNAVAILABLE
    assert "cannot connect to any server" in error.details(), error.details()


steps = [
    one_message_each_way,
    compressed,
    many_messages_one_way,
    messages_in_turn,
    errors_of_the_server,
    a_deadline,
    many_at_once,
    a_server_that_is_gone,
]
for step in steps:
    step()
print(f"{len(steps)} kinds of calls")

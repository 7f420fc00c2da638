"""A token budget per API key: reserve an estimate, call the model, settle what it used."""

import json
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.request import ProxyHandler, Request, build_opener

LISTEN = ("127.0.0.1", 10000)
MODEL = "http://127.0.0.1:8080/v1/chat/completions"
LEASEHOLD = "http://127.0.0.1:7600/v1"
MAX_TOKENS_DEFAULT = 350
REQUEST_BYTES_MAX = 1024 * 1024

opener = build_opener(ProxyHandler({}))


def post(url: str, body: object, timeout: float = 10) -> Any:
    """Raises HTTPError unless the status is 2xx."""
    headers = {"content-type": "application/json"}
    return opener.open(
        Request(url, json.dumps(body).encode(), headers), timeout=timeout
    )


class Gateway(BaseHTTPRequestHandler):
    cost: int
    """The estimate, until the true cost is known."""

    def do_POST(self) -> None:
        try:
            request = self.read_request()
        except ValueError as error:
            return self.refuse(400, str(error))
        if not (api_key := self.headers["x-api-key"]):
            return self.refuse(401, "x-api-key: send your API key")
        estimate = {
            "domain": "llm",
            "attributes": {"api_key": api_key},
            "cost": self.cost,
        }
        try:
            with post(f"{LEASEHOLD}/reserve", estimate) as response:
                reservation = json.load(response).get("reservation")
        except HTTPError as denial:
            return self.refuse(
                denial.code,
                f"cannot reserve {self.cost} tokens",
                denial.headers["retry-after"],
            )
        except OSError:
            return self.refuse(503, "the budget is unavailable", "1")
        try:
            self.forward(request)
        finally:
            if reservation:
                post(
                    f"{LEASEHOLD}/settle",
                    {"reservation": reservation, "cost": self.cost},
                ).close()

    def read_request(self) -> dict[str, Any]:
        length = int(self.headers.get("content-length", 0))
        if not 0 < length <= REQUEST_BYTES_MAX:
            raise ValueError(f"content-length: send 1 to {REQUEST_BYTES_MAX} bytes")
        request = json.loads(self.rfile.read(length))
        if type(request) is not dict:
            raise ValueError("body: send a JSON object")
        max_tokens = request.setdefault("max_tokens", MAX_TOKENS_DEFAULT)
        if type(max_tokens) is not int or max_tokens < 1:
            raise ValueError("max_tokens: send a whole number from 1")
        if request.get("stream"):
            request["stream_options"] = {"include_usage": True}
        # A token of text is at least one byte.
        self.cost = length + max_tokens
        return request

    def forward(self, request: dict[str, Any]) -> None:
        try:
            response = post(MODEL, request, timeout=600)
        except URLError as error:
            self.cost = 0
            return self.refuse(502, f"the model failed: {error.reason}")
        with response:
            self.send_response(200)
            self.send_header("content-type", response.headers["content-type"])
            self.end_headers()
            for part in response if request.get("stream") else [response.read()]:
                # Only one event of a stream has the usage.
                with suppress(ValueError, KeyError, TypeError):
                    answer = json.loads(part.removeprefix(b"data:"))
                    self.cost = answer["usage"]["total_tokens"]
                self.wfile.write(part)

    def refuse(self, status: int, message: str, retry_after: str | None = None) -> None:
        self.send_response(status)
        self.send_header("content-type", "application/json")
        if retry_after:
            self.send_header("retry-after", retry_after)
        self.end_headers()
        self.wfile.write(json.dumps({"error": {"message": message}}).encode())


if __name__ == "__main__":
    ThreadingHTTPServer(LISTEN, Gateway).serve_forever()

"""A mock chat completions server whose every answer uses 300 tokens. Usage: model.py [PORT]"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

USAGE = {"prompt_tokens": 100, "completion_tokens": 200, "total_tokens": 300}


class Model(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        length = int(self.headers.get("content-length", 0))
        request = json.loads(self.rfile.read(length) or "{}")
        if request.get("stream"):
            text = json.dumps({"choices": [{"delta": {"content": "Hi"}}], "usage": None})
            events = [text, json.dumps({"choices": [], "usage": USAGE}), "[DONE]"]
            self.reply("text/event-stream", "".join(f"data: {e}\n\n" for e in events))
        else:
            answer = {"choices": [{"message": {"content": "Hi"}}], "usage": USAGE}
            self.reply("application/json", json.dumps(answer))

    def reply(self, content_type: str, body: str) -> None:
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


if __name__ == "__main__":
    port = int(sys.argv[1]) if len(sys.argv) > 1 else 8080
    ThreadingHTTPServer(("127.0.0.1", port), Model).serve_forever()

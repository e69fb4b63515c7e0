"""An authorization plugin for Docker that allows everything."""
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Plugin(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(b'{"Implements": ["authz"], "Allow": true}')


ThreadingHTTPServer(("127.0.0.1", 8111), Plugin).serve_forever()

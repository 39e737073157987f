"""Requests a health check with the member's client certificate. The arguments are the URL and default variables."""

import json
import os
import ssl
import sys
from http.client import HTTPSConnection
from urllib.parse import urlsplit

url, settings = urlsplit(sys.argv[1]), json.loads(sys.argv[2]) | os.environ
prefix = "PATRONI_CTL_" if settings.get("PATRONI_CTL_CERTFILE") else "PATRONI_RESTAPI_"
password = settings.get(prefix + "KEYFILE_PASSWORD", "")
if not password and (path := settings.get(prefix + "KEYFILE_PASSWORD_FILE")):
    with open(path) as file:
        password = file.readline().rstrip("\r\n")
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # The kubelet does not verify the server either.
context.load_cert_chain(settings[prefix + "CERTFILE"], settings.get(prefix + "KEYFILE") or None, password)
connection = HTTPSConnection(url.netloc, timeout=4, context=context)
connection.request("GET", url.path)
if (status := connection.getresponse().status) != 200:
    sys.exit(f"{url.path} has returned HTTP {status}")

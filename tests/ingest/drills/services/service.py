"""Usage: opentelemetry-instrument python service.py PORT"""

import sys
import time

from flask import Flask

app = Flask(__name__)


@app.get("/ok")
def ok():
    return ""


@app.get("/fail")
def fail():
    return "", 500


@app.get("/slow")
def slow():
    time.sleep(1.5)
    return ""


app.run("127.0.0.1", int(sys.argv[1]))

"""A small shop on Rondo, to start your own application from. It has no passwords, and everyone can see all orders."""

import contextlib
import secrets
from datetime import UTC, datetime

from flask import Flask, abort, g, redirect, render_template, request
from werkzeug import Response

import rondo

PRICES = {"tea": 4, "figs": 3, "teapot": 25}
FIRST_STOCK = {"tea": 100, "figs": 50, "teapot": 5}

app = Flask(__name__)
# One client serves all threads. It takes the addresses of the nodes from RONDO_ENDPOINT, and turns to another node when
# one fails. A web server may fork after this line: each worker then opens its own connections.
db = rondo.Client()

for product, count in FIRST_STOCK.items():
    with contextlib.suppress(rondo.ConditionFailed):
        db.put("stock", product, count, if_absent=True)


@app.before_request
def find_customer() -> None:
    """Reads the session of the cookie, and lets it last for another half hour."""
    g.customer = None
    token = request.cookies.get("session", "")[:64]
    if token and (session := db.get("sessions", token)):
        db.renew("sessions", token, "30m")
        g.customer = session.value.text


def customer() -> str:
    return str(g.customer or abort(401, "Please sign in."))


def items_in(cart: rondo.Entry) -> dict[str, int]:
    return cart.value.json() if cart else {}


@app.get("/")
def front_page() -> str:
    stock = {item.key: item.value.json() for item in db.items("stock")}
    cart = items_in(db.get("carts", g.customer)) if g.customer else {}
    return render_template("shop.html", prices=PRICES, stock=stock, cart=cart)


@app.post("/sign-in")
def sign_in() -> Response:
    name, token = request.form["name"], secrets.token_urlsafe()
    if not (name.isalnum() and len(name) <= 30):
        abort(400, "A name has up to 30 letters and digits.")
    db.put("sessions", token, name)
    response = redirect("/", 303)
    response.set_cookie("session", token, httponly=True, samesite="Lax")
    return response


@app.post("/cart/<product>")
def add_to_cart(product: str) -> Response:
    if product not in PRICES:
        abort(404)
    db.add("carts", customer(), 1, field=f"/{product}")
    return redirect("/", 303)


@app.post("/empty-cart")
def empty_cart() -> Response:
    db.delete("carts", customer())
    return redirect("/", 303)


@app.post("/checkout")
def check_out() -> Response:
    """Turns the cart into an order. One transaction stores the order and takes its items from the stock."""
    cart = db.get("carts", customer())
    items = items_in(cart) or abort(409, "Your cart is empty.")
    total = sum(PRICES[product] * count for product, count in items.items())
    created = datetime.now(UTC).isoformat(timespec="milliseconds")
    order = {"customer": customer(), "items": items, "total": total, "status": "open", "created": created}
    # The same cart gives the same key, so a double click makes one order.
    key = f"{customer()}-{cart.etag}"
    calls = rondo.Batch().put("orders", key, order, if_absent=True)
    for product, count in items.items():
        calls.add("stock", product, -count, min=0)
    try:
        db.transaction(calls)
    except rondo.ConditionFailed as refused:
        if not db.get("orders", key):
            abort(409, f"Sorry, there is not enough of this left: {refused.problem['key']}.")
        # The process that has placed the order may have died before it emptied the cart.
        db.delete("carts", customer(), after=cart)
        abort(409, "This cart has been ordered already.")
    # This removes only what was ordered. What another browser has added meanwhile stays in the cart.
    db.delete("carts", customer(), after=cart)
    return redirect("/orders/open", 303)


@app.get("/orders/<any(open, shipped):status>")
def list_orders(status: str) -> str:
    newest = db.items("orders", index="status", eq=status, reverse=True, limit=50)
    return render_template("shop.html", status=status, orders={item.key: item.value.json() for item in newest})


@app.post("/ship/<key>")
def ship(key: str) -> Response:
    try:
        db.patch("orders", key, {"status": "shipped"}, if_fields={"/status": "open"})
    except rondo.ConditionFailed:
        abort(409, "This order is not open.")
    return redirect("/orders/open", 303)


@app.errorhandler(rondo.Unavailable)
def unavailable(error: rondo.Unavailable) -> tuple[str, int]:
    """The client has tried all nodes for 30 seconds."""
    app.logger.error("%s", error)
    return "The shop is not available. Please look at your orders before you try again.", 503

ORDERS = {"ann": ["apple", "pear", "plum"], "max": ["fig", "lime", "kiwi"]}
ITEMS = {item for items in ORDERS.values() for item in items}


def place_orders(kafka):
    kafka.create_topic("orders", partitions=2)
    for customer, items in ORDERS.items():
        kafka.produce("orders", *items, key=customer)


def booked(directory):
    book = directory / "book"
    return set(book.read_text().split()) if book.exists() else set()


def test_each_order_is_booked(kafka, start_app, tmp_path):
    place_orders(kafka)
    app = start_app()
    kafka.until(lambda: booked(tmp_path) >= ITEMS, "all orders are booked", timeout=15)
    assert app.is_running, app.output

"""Reads and operates the web console's page in a browser."""

import re
from collections.abc import Callable
from contextlib import suppress

from selenium import webdriver
from selenium.common.exceptions import (
    ElementNotInteractableException,
    StaleElementReferenceException,
)
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests import deadline


def until(condition: Callable[[], object], what: str) -> None:
    """`deadline.until`, for a page that may have just replaced a button, or not show it yet."""

    def holds() -> object:
        with suppress(StaleElementReferenceException, ElementNotInteractableException):
            return condition()
        return False

    deadline.until(holds, what)


def text(page: webdriver.Chrome, name: str) -> str:
    return str(page.find_element(By.ID, name).text)


def press(page: webdriver.Chrome, label: str) -> None:
    """Press a button with the keyboard."""

    def is_pressed() -> bool:
        buttons = page.find_elements(By.CSS_SELECTOR, f"[aria-label='{label}']")
        if buttons:
            (button,) = buttons
            button.send_keys(Keys.ENTER)
        return bool(buttons)

    until(is_pressed, f"the button {label}")


def shows(page: webdriver.Chrome, name: str, pattern: str) -> None:
    """Wait until the text of the element with this id has a match of a regular expression."""
    until(lambda: re.search(pattern, text(page, name)), f"{pattern} in {name}")

"""A browser tab, as the console's tests use it."""

HOSTILE = "<img src=x onerror=alert(1)></td>\"'#?/%2F&<script>alert(2)</script>"
# The visible elements that reach beyond the window, or beyond a box that would cut them off.
CUT_OFF = """main => [
    ...main.querySelectorAll("td, td *, th, button, a, input, select, textarea, h1, dd")
].filter((each) => {
    const box = each.getBoundingClientRect(), frame = (each.closest(".card") ?? main).getBoundingClientRect();
    const clipped = each.matches("td, td *") && each.clientWidth && each.scrollWidth > each.clientWidth + 1;
    return box.width && (clipped || box.right > Math.min(frame.right, innerWidth) + 1 || box.left < frame.left - 1);
}).map((each) => each.outerHTML.slice(0, 200))"""


class Tab:
    """A browser tab that collects errors: exceptions, failed requests, violations of the CSP, and alerts."""

    def __init__(self, page):
        self.page, self.errors = page, []
        page.set_default_timeout(60_000)
        page.on("console", lambda message: message.type == "error" and self.errors.append(message.text))
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("dialog", lambda dialog: (self.errors.append(dialog.message), dialog.dismiss()))

    def see(self, *texts, within="main"):
        for text in texts:
            self.page.locator(within).filter(has_text=text).first.wait_for()

    def click(self, name, role="link", within="body"):
        self.page.locator(within).get_by_role(role, name=name).first.click()

    def log_in(self, url, token):
        self.page.goto(url)
        self.page.get_by_label("Access token").wait_for()
        self.page.keyboard.insert_text(token)
        self.page.keyboard.press("Enter")
        self.see("Logged in as", within="#sidebar")

    def tab_to(self, selector):
        for _ in range(40):
            self.page.keyboard.press("Tab")
            if self.page.locator(f"{selector}:focus-visible").count():
                return
        raise AssertionError(f"the Tab key does not reach {selector}")

    def expect_errors(self, status):
        assert self.errors and all(str(status) in error for error in self.errors), self.errors
        self.errors.clear()

    def cut_off(self, within="main"):
        return self.page.locator(within).evaluate(CUT_OFF)

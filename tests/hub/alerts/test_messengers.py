"""What Apprise really sends.  Slack's and Teams' own addresses are replaced by local ones."""

import json
import logging
import threading

import pytest
import requests
from apprise.plugins.slack import NotifySlack

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.messengers import ZERO_WIDTH_SPACE, Message, Messenger
from tests.hub.alerts.receivers import TOKEN

pytestmark = pytest.mark.long

SLACK = "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ"
TEAMS = "workflows://teams.example/3XXX5/iXXXU"
DATA = (
    "<!channel> <@U123> @everyone <at>ann@example.com</at> [pay](https://example.com/x) <https://example.com|pay> "
    '<img src="x"> www.example.com *bold*\r\nBcc: eve@example.com'
)
MESSAGE = Message("problem", "[problem] erp: a flow or a task fails", [DATA], ["Run: crdtsync hub status"])
LIVE = ("<!channel", "<@U", "@everyone", "<at>", "](", "://example", "<img", "www.example", "\nBcc")


def assert_inert(text):
    assert [each for each in LIVE if each in text] == []
    assert "channel" in text and "crdtsync hub status" in text


def test_a_webhook_gets_the_text_with_its_level(webhooks):
    webhook = webhooks()
    Messenger(webhook.url).send(MESSAGE)
    (body,) = webhook.received
    assert (body["type"], body["title"]) == ("failure", MESSAGE.title)
    assert_inert(body["message"])
    assert body["message"].replace(ZERO_WIDTH_SPACE, "").startswith(DATA.replace("\r\n", "  "))


@pytest.mark.parametrize("options", ["", "?blocks=yes", "?format=markdown"])
def test_slack_gets_no_mention_and_no_link(webhooks, monkeypatch, options):
    webhook = webhooks()
    monkeypatch.setattr(NotifySlack, "webhook_url", f"http://{webhook.address}")
    Messenger(SLACK + options).send(MESSAGE)
    sent = json.dumps(webhook.received, ensure_ascii=False)
    assert_inert(sent)
    assert "<" not in sent and "githubusercontent" not in sent


def test_the_link_of_a_teams_workflow_keeps_its_path(webhooks, monkeypatch):
    webhook, post, urls = webhooks(), requests.post, []

    def post_locally(url, **options):
        urls.append(url)
        return post(f"http://{webhook.address}", **options)

    monkeypatch.setattr(requests, "post", post_locally)
    link = "https://teams.powerplatform.example:443"
    link += "/powerautomate/automations/direct/workflows/3abc5/triggers/manual/paths/invoke"
    Messenger(f"{link}?api-version=1&sp=%2Ftriggers%2Fmanual%2Frun&sv=1.0&sig=iXXXU").send(MESSAGE)
    assert urls == [link]


def test_teams_gets_no_mention_and_no_link(webhooks, monkeypatch):
    webhook, post = webhooks(), requests.post
    monkeypatch.setattr(requests, "post", lambda url, **options: post(f"http://{webhook.address}", **options))
    Messenger(TEAMS).send(MESSAGE)
    card = webhook.received[0]["attachments"][0]["content"]
    assert "entities" not in card["msteams"]
    assert_inert(card["body"][-1]["text"])


@pytest.mark.parametrize("options", ["", "&format=html"])
def test_a_mail_gets_no_header_and_no_tag(mailbox, options):
    Messenger(mailbox.url + options).send(MESSAGE._replace(title="erp\r\nBcc: eve@example.com"))
    (mail,) = mailbox.received
    assert (mailbox.recipients, mail["Bcc"]) == (["ops@example.com"], None)
    assert mail.get_body(("html", "plain")).get_content_subtype() == ("html" if options else "plain")
    assert_inert(mail.get_body(("html", "plain")).get_content().replace("&nbsp;", " "))


def test_a_receiver_may_take_longer_than_apprise_would_wait(webhooks):
    webhook = webhooks()
    webhook.may_answer.clear()
    with pytest.raises(Unavailable):
        Messenger(f"{webhook.url}?rto=0.1").send(MESSAGE)
    threading.Timer(5, webhook.may_answer.set).start()
    Messenger(webhook.url).send(MESSAGE)
    assert webhook.attempts == 2


def test_a_long_message_keeps_its_remedy(webhooks):
    webhook = webhooks()
    Messenger(webhook.url).send(MESSAGE._replace(details=["word " * 2000]))
    assert len(webhook.received[0]["message"]) < 3000 and webhook.received[0]["message"].endswith("hub status")


@pytest.mark.parametrize("status", [302, 429, 500])
def test_a_refusal_is_an_error_and_the_url_is_not_logged(webhooks, caplog, status):
    caplog.set_level(logging.DEBUG)
    webhook = webhooks()
    webhook.status = status
    with pytest.raises(Unavailable, match=rf"^It answered HTTP {status}\.$"):
        Messenger(webhook.url).send(MESSAGE)
    webhook.close()
    with pytest.raises(Unavailable, match="cannot be reached"):
        Messenger(webhook.url).send(MESSAGE)
    with pytest.raises(ValueError, match="cannot use"):
        Messenger(f"slak://{TOKEN}")
    assert TOKEN not in caplog.text and webhook.address not in caplog.text


@pytest.mark.parametrize(
    ("url", "is_exposed"),
    [
        ("json://alerts.example/x", True),
        ("jsons://alerts.example/x", False),
        ("json://localhost/x", False),
        ("json://[::1]:8000/x", False),
        ("mailto://ann:pw@mail.example", True),
        ("mailto://ann:pw@localhost?smtp=mail.example&from=a@mail.example", True),
        ("mailtos://ann:pw@mail.example?mode=insecure", True),
        ("mailtos://ann:pw@mail.example", False),
        (SLACK, False),
        (TEAMS, False),
        ("https://hooks.slack.com/services/T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ", False),
    ],
)
def test_it_knows_whether_a_message_would_travel_in_the_clear(url, is_exposed):
    """Nothing is sent."""
    assert Messenger(url).is_exposed == is_exposed

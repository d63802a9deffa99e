"""Secrets that protect nothing, in forms that users have."""

import base64
import json
import zlib

RANDOM = "k3Jx9QmZ7vTb2LwP5nRd8YcF4hGs6AeU1q"
VARIABLES = {
    "DIRENV_DIFF": base64.urlsafe_b64encode(zlib.compress(json.dumps({"STRIPE_SECRET_KEY": RANDOM}).encode())).decode(),
    "AZURE_STORAGE_CONNECTION_STRING": f"DefaultEndpointsProtocol=https;AccountName=lab;AccountKey={RANDOM}==",
    "ODBC_CONNECTION": "Server=db;Uid=maria;Pwd=sunflower",
    "JDBC_URL": "jdbc:sqlserver://db.example;user=maria;password=sunflower",
    "OPENAI": f"sk-proj-{RANDOM}",
    "HF_HUB": f"hf_{RANDOM}",
    "GITLAB_CI_ACCESS": f"glpat-{RANDOM[:20]}",
    "SLACK_URL": f"https://hooks.slack.com/services/T01/B02/{RANDOM[:24]}",
    "OP_SESSION_work": f"{RANDOM[:11]}-{RANDOM[11:22]}_{RANDOM[22:]}",
}
_CELLS = [{"outputs": ["A" * 1_100_000]}, {"source": ['password = "sunflower7"\n']}]
FILES = {
    "Chrome Passwords.csv": "name,url,username,password\nmail,https://mail.example,maria,sunflower\n",
    "passwords.txt": "mail sunflower\n",
    "api_key.txt": "sunflower\n",
    "kubeconfig": "sunflower\n",
    "password-store/mail.gpg": "sunflower\n",
    "settings.xml": "<server><password>sunflower</password></server>\n",
    "analysis.ipynb": json.dumps({"cells": _CELLS}, indent=1),
}

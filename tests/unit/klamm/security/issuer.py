"""An issuer of OAuth tokens."""

import json
import time
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

KEY, OTHER = (rsa.generate_private_key(65_537, 2_048) for _ in range(2))
DAY_S = 86_400
EXPIRES_S = int(time.time()) + DAY_S
CLAIMS = {"sub": "alice", "aud": "klamm", "iss": "us", "exp": EXPIRES_S}


def publish(path: Path, *names: str) -> None:
    keys = [
        {**json.loads(RSAAlgorithm.to_jwk(KEY.public_key())), "kid": name, "alg": "RS256"}
        for name in names
    ]
    path.write_text(json.dumps({"keys": keys}))


def signed(key: Any = KEY, algorithm: str = "RS256", kid: str = "one", **claims: Any) -> str:
    left = {name: value for name, value in {**CLAIMS, **claims}.items() if value is not None}
    return jwt.encode(left, key, algorithm, headers={"kid": kid})

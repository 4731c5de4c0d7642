"""Turn obstore's errors into short, typed ones.

obstore exposes the HTTP status and the S3 error code only inside its message. That message also quotes the response,
which can echo a session token, so only the status and the code are passed on.
"""

import re

from requorum.base.messages.hint import Hint
from requorum.features.backups.stores.base import FULL_HINT, Archived, Denied, Missing, StoreError, Transient

TRANSIENT_CODES = re.compile(
    "RequestTimeout|PriorRequestNotComplete|Throttl|SlowDown|TooManyRequests|(Request|Bandwidth)LimitExceeded"
    "|IDPCommunicationError"
)
"""The error codes of S3 and STS that the AWS SDK retries, whatever their HTTP status."""
_CREDENTIALS = "check the AWS credentials in the environment or the profile"
_NETWORK = "check the store's `endpoint`, the server and the network"
_REGION = ("the bucket is in another region", "set the store's `region`, or AWS_REGION")
_ACTIONS = {"read": "s3:GetObject", "write": "s3:PutObject", "list": "s3:ListBucket", "delete": "s3:DeleteObject"}
_BY_RESPONSE = (
    ("NoSuchBucket", "the bucket does not exist", "create the bucket, or correct the store's URL"),
    ("InvalidBucketName", "the bucket name is invalid", "correct the store's URL"),
    ("InvalidAccessKeyId", "the access key ID is unknown", _CREDENTIALS),
    ("SignatureDoesNotMatch", "the server rejected the signature", _CREDENTIALS),
    ("ExpiredToken|InvalidToken", "the session token is invalid or has expired", _CREDENTIALS),
    ("RequestTimeTooSkewed", "this machine's clock differs from the server's", "correct the clock that is wrong"),
    ("AuthorizationHeaderMalformed|PermanentRedirect|InvalidRegion|IllegalLocation", *_REGION),
    (
        "SecondLevelDomainForbidden|PathStyleDomainForbidden|VirtualHostDomainRequired",
        "the server needs the bucket in the host name",
        "set the store's `path_style` to false",
    ),
    ("StorageFull|QuotaExceeded|HTTP 507", "the store is full", FULL_HINT),
    ("InvalidObjectState", "the object is archived", "restore it from its storage class with the provider's tools"),
    ("(?i)kms", "the server cannot use the encryption key", "check the store's `sse` and `sse_kms_key_id`"),
    ("HTTP 412", "the object changed during the download", "rerun the command"),
    ("HTTP 429|HTTP 5(?!01)", "the server is overloaded or failing", "check the server, then rerun the command"),
)
_BY_CAUSE = (
    (
        "NotValidForName",
        "the server's certificate is for another name",
        "check the store's `endpoint` and `path_style`",
    ),
    ("Expired|NotValidYet", "the server's certificate is not valid now", "check the certificate's dates and the clock"),
    ("CaUsedAsEndEntity", "the server presents a CA's certificate", "give the server a certificate with CA:FALSE"),
    ("InvalidCertificate", "the server's certificate is not trusted", "set the store's `ca_file`, or AWS_CA_BUNDLE"),
    ("No CA certificates", "this machine has no CA certificates", "install ca-certificates, or set AWS_CA_BUNDLE"),
    ("InvalidContentType", "the server does not use TLS", "check the scheme and port of the store's `endpoint`"),
    ("BareRedirect", *_REGION),
    ("TimedOut|Timeout", "timed out", _NETWORK),
    ("ConnectionRefused", "connection refused", _NETWORK),
    ("dns error", "cannot resolve the server's name", _NETWORK),
    ("EmptySegment|BadSegment", "an object has an unsupported name", "give the store a prefix that nothing else uses"),
    ("HttpError", "the connection failed", _NETWORK),
)


def translate(url: str, verb: str, key: str, text: str) -> StoreError:
    """Return the error for a request that failed with obstore's message ``text``."""
    subject = f"{url}: cannot {verb} {key or 'the store'}"
    status = "".join(re.findall(r"status code: ([0-9]{3})", text)[:1])
    code = "".join(re.findall(r"<Code>([A-Za-z0-9.:]{1,60})</Code>", text)[:1])
    response = f"{status and 'HTTP'} {status} {code}".strip()
    if (
        TRANSIENT_CODES.search(code) and status.startswith("4") and status not in ("408", "429")
    ):  # obstore retries those
        return Transient(f"{subject}: the server timed out or is overloaded ({response})", hint=_NETWORK)
    if code == "AccessDenied" and re.search(r"kms:(GenerateDataKey|Decrypt)", text):
        hint: str | Hint = (
            "allow kms:GenerateDataKey and kms:Decrypt on the KMS key, in the credentials' policy and in the key's"
        )
        return Denied(f"{subject}: access to the encryption key was denied ({response})", hint=hint)
    for pattern, reason, hint in _BY_RESPONSE if response else _BY_CAUSE:
        if re.search(pattern, response or text):
            error = Archived if code == "InvalidObjectState" else StoreError
            return error(f"{subject}: {reason}" + (response and f" ({response})"), hint=hint)
    if code == "NoSuchKey" and verb != "write":  # a bare 404 may come from a proxy that has lost its server
        return Missing(f"{url}: {key or 'the prefix'} is missing")
    if status in ("401", "403"):
        encryption = ", and whether the bucket requires `sse`" if verb == "write" else ""
        hint = f"check that the credentials allow {_ACTIONS[verb]}{encryption}"
        return Denied(f"{subject}: access denied ({response})", hint=hint)
    reason = (
        f"the server refused the request ({response})"
        if response
        else "the settings or the response are not valid for S3"
    )
    return StoreError(f"{subject}: {reason}", hint="check the store's `endpoint`, `region`, `path_style` and `sse`")

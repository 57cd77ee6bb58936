/**
 * Chooses the advice in the message of a failed S3 request, such as which setting the administrator
 * should change or which permission to grant.
 */

/**
 * Maps the verb that names each kind of request in messages to the permission that the request
 * needs at AWS.
 */
const PERMISSIONS = {
  "create": "s3:CreateBucket, or create the bucket yourself",
  "list": "s3:ListBucket",
  "look up": "s3:GetObject and s3:ListBucket",
  "read": "s3:GetObject",
  "write": "s3:PutObject",
  "remove": "s3:DeleteObject",
  "list the versions of": "s3:ListBucketVersions",
  "remove a version of": "s3:DeleteObjectVersion",
  "read the Object Lock of": "s3:GetBucketObjectLockConfiguration",
  "lock": "s3:PutObjectRetention",
  "thaw": "s3:RestoreObject",
  "abort": "s3:AbortMultipartUpload",
  "abort uploads in": "s3:ListBucketMultipartUploads and s3:AbortMultipartUpload",
};
export type Verb = keyof typeof PERMISSIONS;

export const UNCONDITIONAL =
  "conditional_writes = false accepts a server without If-None-Match: see scoutfs-archive.toml(5)";

export const NO_OBJECT_LOCK =
  "lock_for needs a bucket that has it enabled: name a new one, or leave lock_for out";

const NO_BUCKET =
  "check the bucket in s3; if it is part of the host's name, set virtual_hosted = true";

/**
 * Advice by the error code and message of the server or the runtime. The first matching pattern
 * wins.
 */
const BY_REASON: readonly (readonly [RegExp, string])[] = [
  [
    /not valid for name|NotValidForName|altnames/,
    "s3 must name a host that the certificate lists in its subjectAltName",
  ],
  [
    /certificate.*(expired|not (yet )?valid)/i,
    "renew the certificate, or correct this host's clock",
  ],
  [
    /UnsupportedCertVersion/,
    "make a certificate with `openssl req -x509 -addext subjectAltName=DNS:HOST`",
  ],
  [/certificate/, "set ca to a PEM file with the server's certificate, or its authority's"],
  [/corrupt message|InvalidContentType/, "if the server has no TLS, begin s3 with http://"],
  [/HTTP request .* HTTPS/, "begin s3 with https://"],
  [/dns error|lookup address|getaddrinfo/, "check the host's name in s3"],
  [/Connection refused|ECONNREFUSED/, "start the server, or correct the host and port in s3"],
  [
    /InvalidAccessKeyId|No such key:|ExpiredToken|InvalidToken/,
    "check the keys that credentials or credentials_command gives",
  ],
  [
    /SignatureDoesNotMatch/,
    "check the secret key in credentials, and region; a proxy must pass Host and the path on unchanged",
  ],
  [/RequestTimeTooSkewed/, "correct this host's clock"],
  [/InvalidPart|EntityTooSmall/, "the server has lost or changed a part; the pack is sent again"],
  [/AuthorizationHeaderMalformed|LocationConstraint|InvalidRegion/, "set region to the bucket's"],
  [
    /DomainForbidden|virtual.host/i,
    "put the bucket into the host's name in s3, and set virtual_hosted = true",
  ],
  [
    /NoSuchBucket|InvalidBucketName/,
    NO_BUCKET,
  ],
  [/not a whole list/, NO_BUCKET],
  [/missing Object ?Lock ?Configuration|object lock not enabled/i, NO_OBJECT_LOCK],
  [/StorageClass/, "set class to one that the server has"],
  [/KMS|server.side.encryption/i, "check encryption and kms_key"],
  [/Content-MD5/i, 'set checksum = "md5"'],
  [/Quota|StorageFull/, "the bucket is full: give it more room, or run `scoutfs archive reclaim`"],
];

/** The additional permissions that these requests need if `lock_for` is set. */
const WITH_LOCKS: Partial<Record<Verb, string>> = {
  "look up": "s3:GetObjectVersion",
  "read": "s3:GetObjectVersion",
  "write": "s3:PutObjectRetention",
};

export interface S3Refusal {
  readonly verb: Verb;
  /** The HTTP status, or 0 if there was no reply. */
  readonly status: number;
  readonly reason: string;
  readonly hasLocks: boolean;
  /**
   * The environment variable that names the request's proxy. Null if there is no proxy, or if S3
   * replied.
   */
  readonly proxyVariable: string | null;
  /** True if the reply is of a kind that only a proxy or a firewall sends. */
  readonly isFromProxy: boolean;
  /**
   * How far the reply's date is ahead of this host's clock. Null if the difference is unknown, or
   * too small to matter.
   */
  readonly skewMs: number | null;
  readonly keysExpiredAt: number | null;
}

export function clockText(skewMs: number): string {
  const minutes = Math.round(Math.abs(skewMs) / 60_000);
  return `this host's clock is ${minutes} minutes ${
    skewMs > 0 ? "behind" : "ahead of"
  } the server's`;
}

/**
 * Returns the advice for a failed request. Problems with a proxy are checked first, because the
 * usual advice would then mislead.
 */
export function adviceFor(refusal: S3Refusal): string | null {
  const { status, reason, proxyVariable, skewMs, keysExpiredAt } = refusal;
  const usual = usualAdvice(refusal);
  if (proxyVariable !== null) {
    const proxy = `the request went to the proxy in ${proxyVariable}: check that, or add the ` +
      "server's host to NO_PROXY";
    // A certificate error, or a status without S3's details, can come from the proxy or from the
    // server.
    const mayBeServers = /certificate/i.test(reason) || status !== 0 && !refusal.isFromProxy;
    return mayBeServers && usual !== null ? `${proxy}; otherwise ${usual}` : proxy;
  }
  if (refusal.isFromProxy) {
    return status === 413
      ? "a proxy before the server must take requests of 8 MiB (nginx: client_max_body_size)"
      : "this is no reply of S3: check the proxy or firewall before the server, and the port in s3";
  }
  if (![400, 401, 403].includes(status)) return usual;
  if (keysExpiredAt !== null) {
    return `the keys expired at ${new Date(keysExpiredAt).toJSON()}: credentials or ` +
      "credentials_command must give newer ones";
  }
  if (skewMs === null) return usual;
  const clock = `${clockText(skewMs)}: correct the one that is wrong`;
  return usual === null || /TimeTooSkewed/.test(reason) ? clock : `${clock}; otherwise ${usual}`;
}

function usualAdvice({ verb, status, reason, hasLocks }: S3Refusal): string | null {
  const advice = BY_REASON.find(([pattern]) => pattern.test(reason))?.[1];
  if (advice !== undefined) return advice;
  if (status >= 300 && status < 400) {
    return "no redirect is followed: put the bucket's own endpoint into s3, and check region";
  }
  if (verb === "thaw" && (status === 400 || /Expedited/.test(reason))) {
    return "set thaw_tier to one that the class has";
  }
  if (verb.startsWith("list") && status === 404) return NO_BUCKET;
  if (status === 403) {
    const more = hasLocks && verb in WITH_LOCKS ? ` and ${WITH_LOCKS[verb]}` : "";
    return `check credentials and region; the keys need ${PERMISSIONS[verb]}${more}`;
  }
  if (status === 501 && verb === "write") return UNCONDITIONAL;
  if (status === 501 && verb === "thaw") {
    return "the server cannot thaw: set class to one that can be read at once";
  }
  return null;
}

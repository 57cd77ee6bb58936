/**
 * Lists and reads an S3 bucket, or a prefix in a bucket, as the source of an import. An object's
 * ETag serves as its identity.
 *
 * Invariants:
 * - The ETag of each reply is compared with the listed ETag, since not all servers support
 *   `If-Match`.
 * - A listed size is not trusted until the object has been read. A size of 0 is checked during the
 *   listing, because an object that seems empty is imported as an empty file, and is never read
 *   afterwards.
 */

import type { S3 } from "@aws-sdk/client-s3";
import { unescape } from "node:querystring";
import * as v from "valibot";
import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { S_IFDIR, S_IFREG } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { DamageError, damageFrom, SourceAwayError, TargetError } from "../../base/errors.ts";
import type {
  BucketSourceAddress,
  ListingItem,
  Selection,
  SourceFile,
  SourceListing,
  SourceLocation,
} from "../../base/import_source.ts";
import { resultsInFlight } from "../../base/in_flight.ts";
import { bucketAddress, EXPECTED_BUCKET, S3 as SETTINGS } from "../../base/policy/schema.ts";
import { isReply, mayBeOfObject, S3Connection, type S3Env } from "../targets/s3/connection.ts";
import { scoped } from "../targets/scope.ts";
import { readingAhead } from "./read_ahead.ts";

const NAME = "source";
const READS_AT_ONCE = 16;
const COLD = "is in cold storage: thaw it";

function connect(address: BucketSourceAddress, env: S3Env): S3Connection {
  // Parse the address's folders here, and not with `SETTINGS`. A source's folders can have any
  // names, but `SETTINGS` is meant for targets, and refuses percent escapes in the path.
  const url = URL.parse(address.s3),
    folders = url?.pathname.split("/").filter(Boolean).map((name) => unescape(name)) ?? [];
  if (url !== null) url.pathname = "";
  const { success, output } = v.safeParse(SETTINGS, { ...address, s3: url?.href });
  const settings = success && { ...output, s3: { ...output.s3, folders } };
  if (settings && bucketAddress(settings).bucket !== "") {
    return new S3Connection(NAME, settings, env);
  }
  // Do not print the address, which may contain access keys.
  throw new FsError(EINVAL, `the source: ${EXPECTED_BUCKET}`);
}

/** Rewords an error of `S3Connection`, whose messages call the bucket a target. */
const ofSource = ({ message }: Error): string => message.replace(`target ${NAME}`, NAME);

/** Rethrows an error, converting a `TargetError` to a `SourceAwayError`. */
function away(e: unknown): never {
  if (!(e instanceof TargetError)) throw e;
  throw new SourceAwayError(ofSource(e));
}

const bare = (etag = ""): string => etag.replace(/^W\/|"/g, "");

export class BucketReader implements Disposable {
  readonly #connection: S3Connection;

  constructor(address: BucketSourceAddress, env: S3Env) {
    this.#connection = connect(address, env);
  }

  open(location: SourceLocation): SourceFile {
    return {
      async *dataRanges() {
        yield { offset: 0, length: location.size };
      },
      read: readingAhead(location.size, (into, offset) => this.#read(location, into, offset)),
      [Symbol.asyncDispose]: () => Promise.resolve(),
    };
  }

  async #read(location: SourceLocation, into: Uint8Array, offset: number): Promise<void> {
    if (into.length === 0) return;
    const connection = this.#connection, { path } = location;
    const failure = (what: string) =>
      new DamageError(`its source ${connection.address.url}${path} ${what}`);
    const get = () =>
      connection.request("read", path, (s3) => this.#get(s3, location, into, offset));
    let why = "has changed since the import: repeat the import to get what it has now";
    try {
      const found = await get();
      if (found.identity === location.identity && found.size === location.size) return;
      if (found.identity === location.identity) {
        why =
          `has ${found.size} bytes, but was listed with ${location.size}: copy it by other means`;
      }
    } catch (e) {
      if (isReply(e, "NoSuchKey")) throw failure("is gone");
      if (isReply(e, "InvalidObjectState")) throw failure(COLD);
      if (!isReply(e, 412, 416)) {
        const cause = await this.#scoped(path, e, get);
        throw cause instanceof DamageError ? damageFrom([cause], ofSource(cause)) : away(cause);
      }
    }
    throw failure(why);
  }

  /**
   * Decides whether the error `e` concerns only this object or the whole bucket. One object that
   * our credentials may not read must not make the whole source count as unreachable.
   */
  #scoped(path: string, e: unknown, again: () => Promise<unknown>): Promise<unknown> {
    const connection = this.#connection, { bucket: Bucket, prefix } = connection.address;
    const firstKeys = async (wanted: string, count: number) => {
      const { Contents = [] } = await connection
        .request("list", wanted, (s3) => s3.listObjectsV2({ Bucket, Prefix: prefix + wanted }));
      return Contents.filter(({ Size }) => Size).slice(0, count).map(({ Key = "" }) =>
        Key.slice(prefix.length)
      );
    };
    const firstByte = (key: string) =>
      connection.request("read", key, async (s3) => {
        const { Body } = await s3.getObject({ Bucket, Key: prefix + key, Range: "bytes=0-0" });
        await Body!.transformToWebStream().cancel();
      });
    return scoped(
      { firstKeys, mayBeOfObject },
      path,
      e,
      (key) => key === path ? again() : firstByte(key),
    );
  }

  /**
   * Returns the object's current identity and size. Fills `into` only if both are the same as when
   * the object was listed.
   */
  async #get(s3: S3, { path, identity, size }: SourceLocation, into: Uint8Array, offset: number) {
    const { bucket: Bucket, prefix } = this.#connection.address;
    const range = `${offset}-${offset + into.length - 1}`;
    const { Body, ETag, ContentRange, ContentLength } = await s3.getObject({
      Bucket,
      Key: prefix + path,
      Range: `bytes=${range}`,
      IfMatch: `"${identity}"`,
    });
    const body = Body!.transformToWebStream();
    const [, given, total = ContentLength] = /^bytes (\d+-\d+)\/(\d+)$/.exec(ContentRange ?? "") ??
      [];
    const found = { identity: bare(ETag), size: Number(total) };
    const isSame = found.identity === identity && found.size === size;
    if (!isSame || (given ?? `0-${size - 1}`) !== range) {
      await body.cancel();
      if (!isSame) return found;
      throw this.#connection.failure(`the server ignored the range that was asked of ${path}`);
    }
    let at = 0;
    for await (const chunk of body) {
      into.set(chunk, at);
      at += chunk.length;
    }
    if (at < into.length) throw new Error("the reply was cut short");
    return found;
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }
}

interface ListedObject extends SourceLocation {
  readonly modifiedMs: number;
  /** True if the object, if it is empty, stands for a folder although its key lacks the slash. */
  readonly marksFolder?: boolean;
}

/** The content types by which Swift and s3fs mark a folder. */
const FOLDER_TYPE = /^application\/(x-)?directory\b/;

/**
 * Sets `marksFolder` on each empty object that has keys below it. Keys are listed in order, so
 * `a.txt` comes between `a` and `a/b`. An empty object is therefore held back until the listing has
 * reached or passed the keys below it.
 */
async function* withFolderMarkers(
  objects: AsyncIterable<ListedObject>,
): AsyncIterable<ListedObject> {
  // Each held key is the beginning of the next one.
  const held: ListedObject[] = [];
  for await (const object of objects) {
    for (let last; (last = held.at(-1)) !== undefined;) {
      const next = object.path.startsWith(last.path) ? object.path[last.path.length] : undefined;
      if (next !== undefined && next < "/") break;
      held.pop();
      yield { ...last, marksFolder: next === "/" };
    }
    if (object.size === 0 && /[^/]$/.test(object.path)) held.push(object);
    else yield object;
  }
  yield* held;
}

export class BucketListing implements SourceListing {
  readonly name: string;
  readonly scope: string;
  readonly key: string;
  readonly tops = [""];
  readonly kind = "tree";
  readonly #connection: S3Connection;

  /** Fails unless the bucket can be listed and has at least one object below the prefix. */
  static async open(address: BucketSourceAddress, env: S3Env, umask: number) {
    await using stack = new AsyncDisposableStack();
    const listing = stack.use(new BucketListing(address, env, umask));
    for await (const _ of listing.#objects("")) {
      stack.move();
      return listing;
    }
    throw new FsError(ENOENT, `${listing.name}: no object's key begins with this and a slash`);
  }

  /**
   * Objects have no owner and no mode, so their files belong to root, with the permissions that
   * `umask` allows.
   */
  private constructor(
    readonly address: BucketSourceAddress,
    env: S3Env,
    private readonly umask: number,
  ) {
    this.#connection = connect(address, env);
    this.name = this.scope = this.key = this.#connection.address.url.slice(0, -1);
  }

  async find(path: string): Promise<SourceLocation | null> {
    for await (const object of this.#objects(path)) {
      if (object.path !== path) continue;
      const { identity, size } = await this.#confirmed(object).catch(away);
      return { path, identity, size };
    }
    return null;
  }

  traitsOf({ identity }: SourceLocation): string {
    return identity;
  }

  async *entries(selection?: Selection): AsyncIterable<ListingItem> {
    const listedOf = async (object: ListedObject): Promise<ListingItem | null> => {
      const { path, size } = object;
      if (path === "" && size === 0 || selection?.isLeftOut(path)) return null;
      try {
        return this.#entryOf(await this.#confirmed(object));
      } catch (e) {
        const isCold = isReply(e, "InvalidObjectState");
        if (
          !(e instanceof TargetError) || !(isReply(e, 403, 404, 409) || isCold || mayBeOfObject(e))
        ) away(e);
        return {
          where: `${this.name}/${path}`,
          path,
          problem: isCold ? `it ${COLD}` : ofSource(e),
        };
      }
    };
    const objects = withFolderMarkers(this.#objects(""));
    for await (const one of resultsInFlight(READS_AT_ONCE, objects, listedOf)) {
      if (one !== null) yield one;
    }
  }

  /**
   * Reads an object that is listed as empty, to learn its real size. Ceph lists objects in a cloud
   * tier with size 0, and Swift does so for segmented objects.
   */
  async #confirmed(object: ListedObject): Promise<ListedObject> {
    if (object.size > 0 || object.path.endsWith("/")) return object;
    const connection = this.#connection, { bucket: Bucket, prefix } = connection.address;
    return await connection.request("read", object.path, async (s3) => {
      const { Body, ETag, ContentLength, ContentType = "" } = await s3.getObject({
        Bucket,
        Key: prefix + object.path,
      });
      const body = Body!.transformToWebStream();
      let size = ContentLength ?? 0;
      if (size > 0) await body.cancel();
      else for await (const { length } of body) size += length;
      if (size > 0) return { ...object, size, identity: bare(ETag) };
      return FOLDER_TYPE.test(ContentType) ? { ...object, marksFolder: true } : object;
    });
  }

  #entryOf({ modifiedMs, marksFolder = false, ...location }: ListedObject): ListingItem {
    // Web consoles and s3fs represent a folder by an empty object.
    const isFolder = (marksFolder || location.path.endsWith("/")) && location.size === 0;
    const path = isFolder ? location.path.replace(/\/$/, "") : location.path;
    const where = `${this.name}/${location.path}`;
    if (path.split("/").some((name) => /^\.{0,2}$/.test(name))) {
      return { where, problem: "its key is no path: a part of it is empty, . or .." };
    }
    if (location.identity === "" && location.size > 0) {
      return {
        where,
        path,
        problem: "the server gives no ETag, by which a change would be noticed",
      };
    }
    const sec = Math.floor(modifiedMs / 1000),
      mtime = { sec, nsec: (modifiedMs - 1000 * sec) * 1e6 };
    const mode = (isFolder ? S_IFDIR | 0o777 : S_IFREG | 0o666) & ~this.umask;
    const fields = { mode, uid: 0, gid: 0, rdev: 0, atime: mtime, mtime, target: null, xattrs: [] };
    return {
      path,
      ...fields,
      location: isFolder ? null : location,
      revision: isFolder ? undefined : ["", location.identity],
    };
  }

  async *#objects(wanted: string): AsyncIterable<ListedObject> {
    const connection = this.#connection, { bucket: Bucket, prefix } = connection.address;
    let ContinuationToken: string | undefined;
    for (;;) {
      // Ask for URL-encoded keys, because a key can contain characters that XML cannot represent.
      const input = {
        Bucket,
        Prefix: prefix + wanted,
        EncodingType: "url" as const,
        ContinuationToken,
      };
      const page = await connection.request("list", wanted, async (s3) => {
        const page = await s3.listObjectsV2(input, connection.longWait("list"));
        const next = page.NextContinuationToken;
        if (page.IsTruncated === false || (next && next !== input.ContinuationToken)) return page;
        throw new Error("the reply is not a whole list");
      }).catch(away);
      for (const { Key = "", ETag, Size: size = 0, LastModified } of page.Contents ?? []) {
        const key = page.EncodingType === "url"
          ? new URLSearchParams(`k=${Key.replaceAll("&", "%26")}`).get("k")!
          : Key;
        const modifiedMs = LastModified?.getTime() ?? 0;
        yield { path: key.slice(prefix.length), identity: bare(ETag), size, modifiedMs };
      }
      if (page.IsTruncated === false) return;
      ContinuationToken = page.NextContinuationToken;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.#connection[Symbol.dispose]());
  }
}

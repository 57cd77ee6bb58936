/**
 * A disk that several hosts share, as far as SCSI persistent reservations are concerned. A key is
 * registered for one path from one host, and outlives both the process and the host's power.
 */

/** The type of reservation under which every host reads and only registered paths write. */
export const WRITE_EXCLUSIVE_ALL_REGISTRANTS = 7;

/**
 * Commands that answer with a boolean give false for a reservation conflict. Any other failure is
 * a DeviceError, whose errno is EOPNOTSUPP when the disk does not know the command.
 */
export interface DiskPath {
  readonly name: string;
  /** One key for each registered path of any host. */
  readKeys(): Promise<bigint[]>;
  /** The type of the disk's reservation; null when it has none. */
  readReservation(): Promise<number | null>;
  /** Gives this path the key, in place of whichever it had. */
  register(key: bigint): Promise<void>;
  /** Changes the key of this path only if it is `from`. A key of 0 unregisters the path. */
  changeKey(from: bigint, to: bigint): Promise<boolean>;
  /** Reserves the disk as WRITE_EXCLUSIVE_ALL_REGISTRANTS, or finds it so reserved. */
  reserve(own: bigint): Promise<boolean>;
  /**
   * Unregisters every path with the key `victim` and aborts their commands in the disk. It is a
   * conflict if no path has that key, or if this path does not have `own`.
   */
  preempt(own: bigint, victim: bigint): Promise<boolean>;
  /** Removes all keys and the reservation. */
  clear(own: bigint): Promise<boolean>;
}

export interface SharedDisk {
  readonly name: string;
  /** This host's paths as they are now, those that are up first. Throws DeviceError. */
  paths(): DiskPath[];
}

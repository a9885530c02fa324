import { CrdtsyncError, problemOf } from "../errors.js";
import type { Settings } from "../options.js";
import { errorOf, unreachable } from "./failures.js";

/** The requests of one attempt at one node. They are aborted if a step stays silent for too long. */
export class Exchange {
  token: string | undefined;
  /** When the latest request was sent, by the device's clock. */
  sentAt = 0;
  /** Milliseconds that a step may take, and whether one has taken longer. */
  timeout: number;
  timedOut = false;
  private readonly controller = new AbortController();
  private interrupt: ((error: Error) => void) | undefined;

  constructor(
    readonly url: string,
    private readonly settings: Settings,
    private readonly signal: AbortSignal,
  ) {
    this.timeout = settings.timeout;
    signal.addEventListener("abort", this.close);
  }

  /** Sends a GET, or with `body` a POST. Throws NodeError unless the status is 200. */
  async request(path: string, body?: string): Promise<Response> {
    const { fetch } = this.settings;
    const request: RequestInit = {
      method: body ? "POST" : "GET",
      headers: {
        ...(body && { "Content-Type": "application/json" }),
        ...(this.token && { Authorization: `Bearer ${this.token}` }),
      },
      body: body ?? null,
      credentials: "omit", // a console session on the same host must not stand in for the user
      redirect: "error",
      signal: this.controller.signal,
    };
    this.sentAt = Date.now();
    const response = await this.step(() => fetch(`${this.url}/api/v1/${path}`, request));
    if (response.status !== 200) throw await this.step(() => errorOf(this.url, response));
    return response;
  }

  /** Waits for one step, such as the next chunk of a response. Throws Unreachable if it fails or takes too long. */
  async step<T>(start: () => Promise<T>): Promise<T> {
    const { timeout } = this;
    let timer: ReturnType<typeof setTimeout> | undefined;
    try {
      return await new Promise<T>((resolve, reject) => {
        if (this.signal.aborted) throw new Error("the request was cancelled.");
        this.interrupt = reject;
        timer = setTimeout(() => {
          this.timedOut = true;
          reject(new Error(`no answer for ${timeout} ms.`));
        }, timeout);
        start().then(resolve, reject);
      });
    } catch (error) {
      throw error instanceof CrdtsyncError ? error : unreachable(this.url, problemOf(error).message, error);
    } finally {
      clearTimeout(timer);
    }
  }

  readonly close = (): void => {
    this.signal.removeEventListener("abort", this.close);
    this.interrupt?.(new Error("the request was cancelled."));
    this.controller.abort();
  };
}

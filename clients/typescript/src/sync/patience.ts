import type { Exchange } from "./exchange.js";

/**
 * The timeout of a transfer whose progress `fetch` does not show. A slow link then looks like a dead one, so the
 * timeout doubles each time that it runs out.
 */
export class Patience {
  private timeouts = 0;

  /** Runs a transfer with a timeout between `least` and `most` milliseconds. */
  async allow<T>(exchange: Exchange, least: number, most: number, transfer: () => Promise<T>): Promise<T> {
    const usual = exchange.timeout;
    exchange.timeout = Math.max(Math.min(least * 2 ** this.timeouts, most), least);
    try {
      const result = await transfer();
      this.timeouts = 0;
      return result;
    } catch (error) {
      if (exchange.timedOut && exchange.timeout < most) this.timeouts++;
      throw error;
    } finally {
      exchange.timeout = usual;
    }
  }
}

/**
 * Frameworks such as Vue put a proxy around each object in their state, and around whatever is read from it. Code that
 * ran on such proxies would no longer recognise its own objects. So a client and a bucket keep their state in `#private`
 * fields, which no proxy can reach, and their methods always run on the object itself.
 */

/** Binds an object's methods and getters to it. Call it first in the constructor. */
export function bindMembers(object: object): void {
  for (let type = Object.getPrototypeOf(object); type !== Object.prototype; type = Object.getPrototypeOf(type)) {
    for (const [name, member] of Object.entries(Object.getOwnPropertyDescriptors(type))) {
      if (name === "constructor" || Object.getOwnPropertyDescriptor(object, name)) continue;
      const bound = member.get ? { get: member.get.bind(object) } : { value: member.value.bind(object) };
      Object.defineProperty(object, name, { ...member, ...bound });
    }
  }
}

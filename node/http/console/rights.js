/** The permissions of the signed-in user, as the prefixes and keys on which each view may act. */

/** The keys or locks that a rule covers: all with the prefix `name`, or only the key `name`. @typedef {{ name: string, isKey: boolean }} Scope */
/** @typedef {{ prefix: string, can: string[] }} Rule */

/** The suffix that limits a rule to one key. */
const END_OF_KEY = '{end}';

/** @param {Rule} rule @returns {Scope} */
export function scopeOf({ prefix }) {
  const isKey = prefix.endsWith(END_OF_KEY);
  return { name: isKey ? prefix.slice(0, -END_OF_KEY.length) : prefix, isKey };
}

/** @param {Scope} outer @param {Scope} inner */
const contains = (outer, inner) => (outer.isKey ? inner.isKey && inner.name === outer.name : inner.name.startsWith(outer.name));

/** Formats scopes for a sentence. @param {Scope[]} scopes */
export const scopeNames = scopes => scopes.map(({ name, isKey }) => (isKey ? `${name} (exactly)` : name)).join(', ');

/**
 * The user's permissions. A node rejects a request for a range that is only partly permitted, so a view sends one request for
 * each of its `scopes`, and offers only the actions that `has` or `hasAll` allows. The node still authorizes every request.
 */
export class Rights {
  /** @param {{ admin: boolean, roles: string[], allow: Rule[] }} caller the response of `GET /v1/whoami` */
  constructor({ admin, roles, allow }) {
    this.isAdmin = admin;
    this.roles = roles;
    this.rules = allow;
  }

  /**
   * Returns the parts of a prefix on which the user has a permission. They are sorted, and do not overlap.
   * @param {string | string[]} rights a permission, or several of which one suffices @param {string} [prefix] @returns {Scope[]}
   */
  scopes(rights, prefix = '') {
    const whole = { name: prefix, isKey: false };
    const granted = this.#granted([rights].flat());
    if (granted.some(scope => contains(scope, whole))) return [whole];

    /** @type {Scope[]} */
    let outermost = [];
    for (const scope of granted.filter(scope => contains(whole, scope))) {
      if (outermost.some(other => contains(other, scope))) continue;
      outermost = [...outermost.filter(other => !contains(scope, other)), scope];
    }
    return outermost.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Returns the parts of a prefix that the editor can change. It reads a key before it writes it. @param {string} [prefix] */
  editable(prefix) {
    const readable = (/** @type {Scope} */ scope) => (scope.isKey ? [scope].filter(key => this.has('read', key.name)) : this.scopes('read', scope.name));
    return this.scopes('write', prefix).flatMap(readable);
  }

  /** Returns whether the user has a permission on a key or lock. @param {string} right @param {string} name */
  has(right, name) {
    return this.#granted([right]).some(scope => contains(scope, { name, isKey: true }));
  }

  /** Returns whether the user has a permission on a whole prefix. @param {string} right @param {string} prefix */
  hasAll(right, prefix) {
    return this.#granted([right]).some(scope => contains(scope, { name: prefix, isKey: false }));
  }

  /** Returns a name on which the user has a permission, for a sample command. @param {string} right @param {string} word */
  example(right, word) {
    const [scope] = this.scopes(right);
    return scope && (scope.isKey ? scope.name : scope.name + word);
  }

  /** @param {string[]} rights @returns {Scope[]} */
  #granted(rights) {
    if (this.isAdmin) return [{ name: '', isKey: false }];

    return this.rules.filter(rule => rule.can.some(right => rights.includes(right))).map(scopeOf);
  }
}

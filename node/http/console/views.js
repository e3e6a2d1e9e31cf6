/** All views but the first, which the shell loads once that one is shown. */
export { Access } from './access.js';
export { Changes } from './changes.js';
export { Keys } from './keys.js';
export { Limits } from './limits.js';
export { Load } from './load.js';
export { Locks } from './locks.js';

// The views' own imports, so that a browser requests them together instead of one round trip after another.
import './batches.js';
import './diff.js';
import './difference.js';
import './editor.js';
import './forms.js';
import './history.js';
import './hunks.js';
import './json.js';
import './key.js';
import './levels.js';
import './search.js';
import './store.js';
import './syntax.js';
import './table.js';
import './tree.js';
import './writes.js';

/** The browser's display preferences. They contain no cluster data, so they outlive a session. */

/** Reads a preference, after setting it if `value` is given. Browsers may deny the storage. @param {string} name @param {string} [value] */
function stored(name, value) {
  try {
    if (value) localStorage.setItem(`balsa-${name}`, value);
    return localStorage.getItem(`balsa-${name}`);
  } catch { return null; }
}

export const preferences = { hidesValues: stored('values') === 'hidden' };

export function toggleValues() {
  preferences.hidesValues = !preferences.hidesValues;
  stored('values', preferences.hidesValues ? 'hidden' : 'shown');
}

export function toggleTheme() {
  const root = document.documentElement;
  const isDark = (root.dataset.theme ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light')) === 'dark';
  root.dataset.theme = isDark ? 'light' : 'dark';
  stored('theme', root.dataset.theme);
}

const theme = stored('theme');
if (theme) document.documentElement.dataset.theme = theme;

/** Syntax checks for text values whose key is named like a YAML or JSON file. */
import { fault } from './json.js';

/** @typedef {'YAML' | 'JSON'} Language */

/** Counts the failed imports of the YAML parser. Each retry uses a new URL, because browsers may cache a failure. */
let failedImports = 0;

/** Returns the language that a key's extension names. @param {string} key @returns {Language | undefined} */
export function languageOf(key) {
  if (/\.ya?ml$/i.test(key)) return 'YAML';
  if (/\.json$/i.test(key)) return 'JSON';
}

/** Describes the first syntax error in a text, or returns an empty string if it parses. @param {Language} language @param {string} text */
export async function syntaxError(language, text) {
  if (language === 'YAML') return yamlError(text);

  const problem = fault(text);
  return problem ? `Line ${text.slice(0, problem.at).split('\n').length}: ${problem.why}.` : '';
}

/** @param {string} text */
async function yamlError(text) {
  /** @type {typeof import('./js-yaml.js')} */
  let yaml;
  try {
    yaml = await import(failedImports ? `./js-yaml.js?again=${failedImports}` : './js-yaml.js');
  } catch {
    failedImports++;
    return 'The text was not checked, because the YAML parser could not be loaded.';
  }

  // Applications define their own tags, such as !Ref, so every tag is accepted. A real Map also allows collections as keys.
  const schema = yaml.CORE_SCHEMA.withTags(
    yaml.realMapTag,
    yaml.defineScalarTag('', { matchByTagPrefix: true, resolve: (/** @type {string} */ source) => source }),
    yaml.defineSequenceTag('', { ...yaml.seqTag, matchByTagPrefix: true }),
    yaml.defineMappingTag('', { ...yaml.realMapTag, matchByTagPrefix: true }),
  );
  try {
    yaml.loadAll(text, { schema });
    return '';
  } catch (error) {
    if (error instanceof yaml.YAMLException && error.mark) return `Line ${error.mark.line + 1}: ${error.reason}.`;
    return `${error}.`;
  }
}

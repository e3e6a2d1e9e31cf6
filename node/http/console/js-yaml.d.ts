/** The parts of js-yaml.js that the console uses. */
export interface Schema { withTags(...tags: object[]): Schema }
export const CORE_SCHEMA: Schema;
export const realMapTag: object;
export const seqTag: object;
export function defineScalarTag(name: string, options: object): object;
export function defineSequenceTag(name: string, options: object): object;
export function defineMappingTag(name: string, options: object): object;
export function loadAll(text: string, options: { schema: Schema }): unknown[];
export class YAMLException extends Error { reason: string; mark?: { line: number } }

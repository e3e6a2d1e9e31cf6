/** The part of diff.js that the console uses. The library defines a global. */
export {};
declare global {
  const Diff: {
    diffArrays(a: string[], b: string[], options: { timeout: number }): { count: number; added: boolean; removed: boolean }[] | undefined;
  };
}

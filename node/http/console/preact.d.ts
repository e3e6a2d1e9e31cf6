/** What the console uses of preact.js. */
export function html(strings: TemplateStringsArray, ...values: unknown[]): any;
export function render(what: any, where: Element): void;
export function useState<T>(first: T): [T, (next: T | ((before: T) => T)) => void];
export function useEffect(effect: () => unknown, inputs?: unknown[]): void;
export function useLayoutEffect(effect: () => unknown, inputs?: unknown[]): void;
export function useMemo<T>(make: () => T, inputs: unknown[]): T;
export function useRef<T>(first: T): { current: T };

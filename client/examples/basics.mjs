// Shows compare-and-swap, a safe retry and a resumable watch on the node whose URL is the optional argument.

const node = process.argv[2] ?? "http://localhost:3000";
const json = { "Content-Type": "application/json" };
const call = async (method, path, value, headers = {}, signal) => {
  const body = value === undefined ? undefined : JSON.stringify({ value });
  const response = await fetch(`${node}/v1${path}`, { method, body, signal, headers: { ...json, ...headers } });
  if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
  return response;
};

await call("PUT", "/kv/js/color", "blue");
const response = await call("GET", "/kv/js/color");
console.log((await response.json()).value);

// Compare-and-swap: write only if the key has not changed since it was read.
await call("PUT", "/kv/js/color", "red", { "If-Match": response.headers.get("ETag") });

// After a connection error or a 5xx, the write may have been applied, so retry with the same idempotency key.
const once = { "Idempotency-Key": crypto.randomUUID() };
let written;
for (let attempt = 1; !written; attempt++) {
  try {
    written = await call("PUT", "/kv/js/color", "green", once);
  } catch (error) {
    if (error.status < 500 || attempt > 20) throw error;
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

// Lists and then watches a prefix. Yields ["list", items], then ["put", item] or ["delete", item] for each change.
async function* follow(prefix) {
  const query = new URLSearchParams({ prefix });
  for (let revision; ; await new Promise((resolve) => setTimeout(resolve, 1000))) {
    const connection = new AbortController();
    const silence = setTimeout(() => connection.abort(), 15_000);
    const get = (path) => call("GET", path, undefined, {}, connection.signal);
    try {
      if (revision === undefined) {
        const items = [];
        let page = { more: true, cursor: "" };
        while (page.more) {
          page = await (await get(`/kv?${query}&cursor=${page.cursor}`)).json();
          items.push(...page.items);
          silence.refresh();
        }
        revision = page.revision;
        yield ["list", items];
      }
      const watch = await get(`/watch?${query}&from=${revision + 1}`);
      let rest = "";
      for await (const part of watch.body.pipeThrough(new TextDecoderStream())) {
        silence.refresh();
        const events = (rest + part).split("\n\n");
        rest = events.pop();
        for (const event of events) {
          const field = (name) => event.split("\n").filter((line) => line.startsWith(`${name}:`))
            .map((line) => line.slice(name.length + 1)).join("\n").trim(); // data may span lines
          if (["put", "delete"].includes(field("event"))) yield [field("event"), JSON.parse(field("data"))];
          revision = Number(field("id") || revision);
        }
      }
    } catch (error) {
      if (error.status === 410) revision = undefined;
      else if (error.status < 500) throw error;
    } finally {
      clearTimeout(silence);
    }
  }
}

for await (const [kind, data] of follow("js/")) {
  if (kind === "list") {
    console.log(kind, ...data.map((item) => item.value));
    await call("PUT", "/kv/js/color", "black");
    await call("DELETE", "/kv/js/color");
  } else if (kind === "put") {
    console.log(kind, data.value);
  } else {
    console.log(kind, data.key);
    break;
  }
}

// The etcd3 client of logins.py.
import { Etcd3 } from "etcd3";

const client = new Etcd3({ hosts: "127.0.0.1:23790", auth: { username: "web", password: "secret" } });
const report = (error) => console.error(String(error));
await client.lease(10).on("lost", report).put("held/node").value("");
const watcher = await client.watch().key("news").create();
watcher.on("put", (item) => console.log(String(item.value))).on("error", report);
process.on("uncaughtException", report).stdin.resume();

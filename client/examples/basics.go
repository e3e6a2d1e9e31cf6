// Shows compare-and-swap, a safe retry and a resumable watch on the node whose URL is the optional argument.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

// entry decodes any of three JSON objects: a key-value item, a page of items, or a watch event.
type entry struct {
	Key      string
	Value    any
	Revision int
	Items    []entry
	More     bool
	Cursor   string
}

var base = "http://localhost:3000/v1"

var client = http.Client{Timeout: 10 * time.Second}

func call(method, path, value string, headers ...string) (entry, *http.Response, error) {
	var body []byte
	if method == "PUT" {
		body, _ = json.Marshal(map[string]string{"value": value})
	}
	request, _ := http.NewRequest(method, base+path, strings.NewReader(string(body)))
	request.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	response, err := client.Do(request)
	if err != nil {
		return entry{}, nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= 300 {
		err = fmt.Errorf("%s", text)
	}
	var found entry
	json.Unmarshal(text, &found)
	return found, response, err
}

// follow lists the prefix and then watches it. It calls handle with "list" and all items, and then with each "put" and
// "delete" event. It retries temporary failures, and returns only on a permanent error.
func follow(prefix string, handle func(kind string, data entry)) error {
	query, revision := "?prefix="+url.QueryEscape(prefix), -1
	for ; ; time.Sleep(time.Second) {
		var response *http.Response
		var err error
		if revision < 0 {
			var items []entry
			page := entry{More: true}
			for page.More && err == nil {
				page, response, err = call("GET", "/kv"+query+"&cursor="+page.Cursor, "")
				items = append(items, page.Items...)
			}
			if err == nil {
				revision = page.Revision
				handle("list", entry{Items: items})
			}
		}
		if err == nil {
			response = watch(query, &revision, handle)
		}
		if response != nil && response.StatusCode == http.StatusGone {
			revision = -1
		} else if response != nil && response.StatusCode/100 == 4 {
			return fmt.Errorf("following %s: %s", prefix, response.Status)
		}
	}
}

// watch reads one stream until it ends, and advances revision. It returns nil if no node responded.
func watch(query string, revision *int, handle func(string, entry)) *http.Response {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	silence := time.AfterFunc(15*time.Second, cancel)
	defer silence.Stop()
	request, _ := http.NewRequestWithContext(ctx, "GET", fmt.Sprint(base, "/watch", query, "&from=", *revision+1), nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	lines, fields := bufio.NewScanner(response.Body), map[string]string{}
	lines.Buffer(nil, 16<<20) // a line may hold a whole value
	for lines.Scan() {
		silence.Reset(15 * time.Second)
		if name, text, _ := strings.Cut(lines.Text(), ":"); lines.Text() != "" {
			fields[name] += strings.TrimPrefix(text, " ") // data may span lines
			continue
		}
		if kind := fields["event"]; kind == "put" || kind == "delete" {
			var data entry
			must(json.Unmarshal([]byte(fields["data"]), &data))
			handle(kind, data)
		}
		fmt.Sscan(fields["id"], revision)
		fields = map[string]string{}
	}
	return response
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	if len(os.Args) > 1 {
		base = os.Args[1] + "/v1"
	}
	_, _, err := call("PUT", "/kv/go/color", "blue")
	must(err)
	found, response, err := call("GET", "/kv/go/color", "")
	must(err)
	fmt.Println(found.Value)

	// Compare-and-swap: write only if the key has not changed since it was read.
	_, _, err = call("PUT", "/kv/go/color", "red", "If-Match", response.Header.Get("ETag"))
	must(err)

	// After a connection error or a 5xx, the write may have been applied, so retry with the same idempotency key.
	once := fmt.Sprint("go-", time.Now().UnixNano())
	for attempt := 1; ; attempt++ {
		_, response, err = call("PUT", "/kv/go/color", "green", "Idempotency-Key", once)
		if err == nil || response != nil && response.StatusCode < 500 || attempt > 20 {
			break
		}
		time.Sleep(time.Second)
	}
	must(err)

	must(follow("go/", func(kind string, data entry) {
		switch kind {
		case "list":
			fmt.Println(kind, data.Items[0].Value)
			_, _, err = call("PUT", "/kv/go/color", "black")
			must(err)
			_, _, err = call("DELETE", "/kv/go/color", "")
			must(err)
		case "put":
			fmt.Println(kind, data.Value)
		case "delete":
			fmt.Println(kind, data.Key)
			os.Exit(0)
		}
	}))
}

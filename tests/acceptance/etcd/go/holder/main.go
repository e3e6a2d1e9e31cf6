// The Go client of logins.py.
package main

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{"127.0.0.1:23790"}, Username: "web", Password: "secret"}))
	lease := must(client.Grant(ctx, 10)).ID
	must(client.Put(ctx, "held/go", "", clientv3.WithLease(lease)))
	renewals := must(client.KeepAlive(ctx, lease))
	go func() {
		for response := range client.Watch(ctx, "news") {
			for _, event := range response.Events {
				fmt.Println(string(event.Kv.Value))
			}
		}
	}()
	for range renewals {
	}
	select {}
}

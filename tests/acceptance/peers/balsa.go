// Balsa, through its HTTP API. Gets are linearizable.

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
)

func startBalsa(ctx context.Context, c *cluster) error {
	binary, err := pathFrom("BALSA_NODE")
	if err != nil {
		return err
	}
	c.addresses = freeAddresses()
	peerAddresses := freeAddresses()
	var peers []string
	for slot, address := range peerAddresses {
		peers = append(peers, fmt.Sprintf("%d=%s", slot, address))
	}
	for slot, address := range c.addresses {
		err := c.launch(ctx, nil, binary, "serve", "--data", "data", "--listen", address, "--peer-listen", peerAddresses[slot],
			"--initial-peers", strings.Join(peers, ","), "--founding-wait-ms", "0")
		if err != nil {
			return err
		}
	}

	for _, address := range c.addresses {
		client := newBalsaClient(address)
		defer client.close()
		err := await(ctx, "a leader", func() error {
			body, err := client.send(ctx, http.MethodGet, "/v1/cluster", nil)
			if err != nil {
				return err
			}
			var status struct {
				Version       string `json:"version"`
				LeaderAddress string `json:"leader_address"`
			}
			if err := json.Unmarshal(body, &status); err != nil {
				return err
			}
			c.version, c.leader = status.Version, slices.Index(c.addresses, status.LeaderAddress)
			if c.leader < 0 {
				return fmt.Errorf("%s has no leader", address)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

type balsaClient struct {
	origin string
	http   *http.Client
}

func connectBalsa(address string) (client, error) { return newBalsaClient(address), nil }

// newBalsaClient gives the client a transport of its own, so that it keeps its own connection.
func newBalsaClient(address string) balsaClient {
	transport := &http.Transport{DisableCompression: true, ResponseHeaderTimeout: requestTimeout}
	return balsaClient{"http://" + address, &http.Client{Transport: transport}}
}

func (c balsaClient) create(ctx context.Context, key string, value []byte) error {
	_, err := c.put(ctx, key, value)
	return err
}

func (c balsaClient) put(ctx context.Context, key string, value []byte) (uint64, error) {
	body, err := c.send(ctx, http.MethodPut, "/v1/kv/"+key, value)
	if err != nil {
		return 0, err
	}
	var response struct {
		Revision uint64 `json:"revision"`
	}
	err = json.Unmarshal(body, &response)
	return response.Revision, err
}

func (c balsaClient) get(ctx context.Context, key string) ([]byte, error) {
	return c.send(ctx, http.MethodGet, "/v1/kv/"+key+"?raw", nil)
}

func (c balsaClient) close() { c.http.CloseIdleConnections() }

func (c balsaClient) send(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.origin+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/octet-stream")
	}
	response, err := c.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	content, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %s", response.Status, content)
	}
	return content, err
}

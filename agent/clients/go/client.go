// Package basicagent is a client for the HTTP API of Basic Agent.
package basicagent

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const maxResponseBytes = 16 << 20

// Client calls one agent. Create it with New. It is safe for concurrent use.
type Client struct {
	// Token is sent as a bearer token, if set.
	Token string
	// HTTPClient has a timeout of 30 seconds. Replace it to change that or to configure TLS.
	HTTPClient *http.Client
	// AcksLocal makes writes return once the agent alone has them on disk, and reads use its copy as it is.
	// Both then work on a node that is cut off, but a write can be lost with that node's disk.
	AcksLocal bool

	baseURL string
	ctx     context.Context
}

var _ ClusterManager = (*Client)(nil)

// New returns a client for the API at a URL such as http://127.0.0.1:9401.
func New(baseURL string) *Client {
	return &Client{
		HTTPClient: &http.Client{Timeout: 30 * time.Second},
		baseURL:    strings.TrimRight(baseURL, "/"),
		ctx:        context.Background(),
	}
}

// WithContext returns a copy whose requests end with ctx.
func (c *Client) WithContext(ctx context.Context) *Client {
	bound := *c
	bound.ctx = ctx
	return &bound
}

// RegisterNode adds a server that has no agent. A node with an agent joins by itself.
func (c *Client) RegisterNode(nodeID string, config NodeConfig) error {
	config.NodeID = nodeID
	return c.call(http.MethodPost, "/v1/members", config, nil)
}

// UnregisterNode removes a member. If it has an agent, that agent stops.
func (c *Client) UnregisterNode(nodeID string) error {
	return c.call(http.MethodDelete, "/v1/members/"+url.PathEscape(nodeID), nil, nil)
}

// GetNodeStatus returns one member, or an *Error with status 404.
func (c *Client) GetNodeStatus(nodeID string) (*NodeStatus, error) {
	cluster, err := c.GetClusterStatus()
	if err != nil {
		return nil, err
	}
	if node := cluster.Nodes[nodeID]; node != nil {
		return node, nil
	}
	return nil, &Error{Status: http.StatusNotFound, Code: "not-found", Detail: fmt.Sprintf("there is no member %q", nodeID)}
}

// SyncUserData writes a document of the collection "users". It returns once the agent and a second node,
// if the cluster has one, have it on disk. The other nodes and the sinks of that collection follow.
func (c *Client) SyncUserData(userID uint, data UserData) error {
	return c.put("users", fmt.Sprint(userID), data)
}

// SyncConfigData does the same for the collection "config".
func (c *Client) SyncConfigData(configID string, data ConfigData) error {
	return c.put("config", configID, data)
}

// GetDocument decodes a document into value, or returns an *Error with status 404. It sees the writes that
// any node has acknowledged.
func (c *Client) GetDocument(collection, key string, value interface{}) error {
	return c.call(http.MethodGet, documentPath(collection, key), nil, value)
}

// GetClusterStatus returns all members.
func (c *Client) GetClusterStatus() (*ClusterStatus, error) {
	var response struct{ Status ClusterStatus }
	if err := c.call(http.MethodGet, "/api/v1/cluster/status", nil, &response); err != nil {
		return nil, err
	}
	return &response.Status, nil
}

// HandleNodeFailure marks a member as failed, which takes it out of rotation on every proxy.
func (c *Client) HandleNodeFailure(nodeID string) error {
	return c.call(http.MethodPost, "/v1/members/"+url.PathEscape(nodeID)+"/fail", struct{}{}, nil)
}

// SubmitTask queues a task and returns its id. With a TaskID, repeating the call is harmless.
func (c *Client) SubmitTask(task ServiceSyncTask) (string, error) {
	var status TaskStatus
	err := c.call(http.MethodPost, "/v1/sync/tasks"+c.acks(), task, &status)
	return status.TaskID, err
}

// GetTaskStatus returns the progress of a task.
func (c *Client) GetTaskStatus(taskID string) (*TaskStatus, error) {
	var status TaskStatus
	if err := c.call(http.MethodGet, "/v1/sync/tasks/"+url.PathEscape(taskID), nil, &status); err != nil {
		return nil, err
	}
	return &status, nil
}

func (c *Client) put(collection, key string, data map[string]interface{}) error {
	if data == nil {
		return fmt.Errorf("basic-agent: the data of %s/%s is nil", collection, key)
	}
	return c.call(http.MethodPut, documentPath(collection, key)+c.acks(), data, nil)
}

func documentPath(collection, key string) string {
	return "/v1/data/" + url.PathEscape(collection) + "/" + url.PathEscape(key)
}

// acks returns the query of a write.
func (c *Client) acks() string {
	if c.AcksLocal {
		return "?acks=local"
	}
	return ""
}

func (c *Client) call(method, path string, body, result interface{}) error {
	var encoded bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&encoded).Encode(body); err != nil {
			return fmt.Errorf("basic-agent: encoding the request: %w", err)
		}
	}
	request, err := http.NewRequestWithContext(c.ctx, method, c.baseURL+path, &encoded)
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	// The URL may lead to another node each time. Only the routes of documents and tasks use this header.
	if method == http.MethodGet && !c.AcksLocal {
		request.Header.Set("Basic-Read", "latest")
	}
	if c.Token != "" {
		request.Header.Set("Authorization", "Bearer "+c.Token)
	}
	response, err := c.HTTPClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	if err != nil {
		return fmt.Errorf("basic-agent: reading the response: %w", err)
	}
	if response.StatusCode/100 != 2 {
		problem := &Error{Status: response.StatusCode, Detail: response.Status}
		// An error page from a proxy is not JSON; the status then stands alone.
		_ = json.Unmarshal(content, problem)
		return problem
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(content, result)
}

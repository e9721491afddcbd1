package basicagent

import (
	"fmt"
	"time"
)

// ClusterManager is the interface through which Basic Server manages its cluster.
type ClusterManager interface {
	RegisterNode(nodeID string, config NodeConfig) error
	UnregisterNode(nodeID string) error
	GetNodeStatus(nodeID string) (*NodeStatus, error)

	SyncUserData(userID uint, data UserData) error
	SyncConfigData(configID string, data ConfigData) error

	GetClusterStatus() (*ClusterStatus, error)
	HandleNodeFailure(nodeID string) error
}

// UserData is a whole user. It replaces the previous one.
type UserData map[string]interface{}

// ConfigData is a whole configuration. It replaces the previous one.
type ConfigData map[string]interface{}

// NodeConfig describes a server. Registration needs only Host and Port.
type NodeConfig struct {
	NodeID    string            `json:"node_id"`
	Host      string            `json:"host"`
	Port      int               `json:"port"`
	Weight    int               `json:"weight,omitempty"` // 100 if zero
	Status    string            `json:"status,omitempty"` // active, inactive, failed or maintenance
	Metadata  map[string]string `json:"metadata,omitempty"`
	CreatedAt time.Time         `json:"created_at"`
	UpdatedAt time.Time         `json:"updated_at"`
}

// NodeStatus is one member, with the traffic that this agent's proxy has sent to it.
type NodeStatus struct {
	Config       NodeConfig    `json:"config"`
	LastSeen     time.Time     `json:"last_seen"`
	Connections  int64         `json:"connections"`
	ResponseTime time.Duration `json:"response_time"`
	SuccessRate  float64       `json:"success_rate"`
}

// ClusterStatus is the cluster as one agent sees it.
type ClusterStatus struct {
	ClusterID           string                 `json:"cluster_id"`
	TotalNodes          int                    `json:"total_nodes"`
	ActiveNodes         int                    `json:"active_nodes"`
	FailedNodes         int                    `json:"failed_nodes"`
	TotalRequests       int64                  `json:"total_requests"`
	SuccessfulRequests  int64                  `json:"successful_requests"`
	FailedRequests      int64                  `json:"failed_requests"`
	AverageResponseTime time.Duration          `json:"average_response_time"`
	LastUpdated         time.Time              `json:"last_updated"`
	Nodes               map[string]*NodeStatus `json:"nodes"`
}

// SyncMode says when a task is sent. The zero value selects the sink's mode.
type SyncMode string

// The sync modes.
const (
	SyncModeRealtime     SyncMode = "realtime"
	SyncModeNearRealtime SyncMode = "near-realtime"
	SyncModeBatch        SyncMode = "batch"
)

// ServiceSyncTask sends data to a service that is configured as a sink.
type ServiceSyncTask struct {
	TaskID        string                 `json:"task_id"`
	SourceService string                 `json:"source_service"`
	TargetService string                 `json:"target_service"`
	DataType      string                 `json:"data_type"`
	Data          map[string]interface{} `json:"data"`
	SyncMode      SyncMode               `json:"sync_mode"`
	Timestamp     time.Time              `json:"timestamp"`
}

// TaskStatus is the progress of a task.
type TaskStatus struct {
	TaskID  string `json:"task_id"`
	Status  string `json:"status"` // queued, retrying, completed or failed
	Targets map[string]struct {
		Status string `json:"status"`
		Reason string `json:"reason"`
	} `json:"targets"`
}

// Error is a problem that the agent reported (RFC 9457).
type Error struct {
	Status int    `json:"status"`
	Code   string `json:"code"`
	Detail string `json:"detail"`
	Next   string `json:"next"`
}

func (e *Error) Error() string {
	return fmt.Sprintf("basic-agent: %s (HTTP %d)", e.Detail, e.Status)
}

package basicagent

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"
)

// agents returns clients for two nodes of the cluster that tests/e2e/delivery/test_services.py starts.
func agents(t *testing.T) (*Client, *Client) {
	urls := strings.Fields(os.Getenv("AGENT_URLS"))
	if len(urls) < 2 {
		t.Fatal("these tests need a cluster: run scripts/test-e2e -k go_client")
	}
	return New(urls[0]), New(urls[1])
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the condition is still false")
		}
	}
}

func hasStatus(err error, status int) bool {
	var problem *Error
	return errors.As(err, &problem) && problem.Status == status && problem.Code != ""
}

func TestAServerIsRegisteredFailedAndRemoved(t *testing.T) {
	first, second := agents(t)
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	is := func(status string) bool {
		node, err := second.GetNodeStatus("s1")
		return err == nil && node.Config.Status == status && node.Config.Weight == 100
	}
	check(t, first.RegisterNode("s1", NodeConfig{Host: "127.0.0.1", Port: server.Listener.Addr().(*net.TCPAddr).Port}))
	eventually(t, func() bool { return is("active") })
	check(t, first.HandleNodeFailure("s1"))
	eventually(t, func() bool { return is("failed") })
	if cluster, err := second.GetClusterStatus(); err != nil || cluster.FailedNodes != 1 {
		t.Fatalf("want one failed node, got %+v, %v", cluster, err)
	}
	check(t, first.UnregisterNode("s1"))
	eventually(t, func() bool {
		_, err := second.GetNodeStatus("s1")
		return hasStatus(err, http.StatusNotFound)
	})
}

func TestDataReachesAnotherNode(t *testing.T) {
	first, second := agents(t)
	check(t, first.SyncUserData(7, UserData{"username": "ann"}))
	check(t, first.SyncConfigData("../a b", ConfigData{"username": "ann"}))
	for collection, key := range map[string]string{"users": "7", "config": "../a b"} {
		var data UserData
		check(t, second.GetDocument(collection, key, &data))
		if data["username"] != "ann" {
			t.Errorf("%s/%s is %v", collection, key, data)
		}
	}
}

func TestOnlyAcksLocalDoesWithoutTheOtherNodes(t *testing.T) {
	requests := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		requests <- request.URL.RawQuery + request.Header.Get("Basic-Read")
		_, _ = response.Write([]byte("{}"))
	}))
	defer server.Close()
	client := New(server.URL)
	for local, want := range map[bool]string{false: ",,latest", true: "acks=local,acks=local,"} {
		client.AcksLocal = local
		check(t, client.SyncUserData(1, UserData{}))
		got := <-requests
		_, err := client.SubmitTask(ServiceSyncTask{})
		check(t, err)
		got += "," + <-requests
		check(t, client.GetDocument("users", "1", &UserData{}))
		if got += "," + <-requests; got != want {
			t.Errorf("AcksLocal %v: got %q, want %q", local, got, want)
		}
	}
}

func TestATaskCompletesInEveryMode(t *testing.T) {
	first, second := agents(t)
	for _, mode := range []SyncMode{"", SyncModeRealtime, SyncModeNearRealtime, SyncModeBatch} {
		task := ServiceSyncTask{TargetService: "user-service", DataType: "quota", Data: UserData{"id": 1}, SyncMode: mode}
		id, err := first.SubmitTask(task)
		check(t, err)
		eventually(t, func() bool {
			status, err := second.GetTaskStatus(id)
			return err == nil && status.Status == "completed"
		})
	}
}

func TestErrorsKeepTheirCause(t *testing.T) {
	first, _ := agents(t)
	if _, err := first.SubmitTask(ServiceSyncTask{}); !hasStatus(err, http.StatusBadRequest) {
		t.Errorf("an empty task: %v", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := first.WithContext(ctx).GetClusterStatus(); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled request: %v", err)
	}
}

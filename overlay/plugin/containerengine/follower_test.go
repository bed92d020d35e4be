package containerengine

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeEngine is an in-memory engine that responds like Docker 20.10.
type fakeEngine struct {
	mu         sync.Mutex
	api        string
	podman     bool
	networks   map[string]map[string]any // by ID
	containers map[string]map[string]any
	createErr  string      // if set, creating a network fails with this message
	events     chan string // an action, followed by its container if it has one
	listings   int
	startErr   string // if set, starting a container fails with this message
	keepsError bool   // such a failure is not recorded as the container's
	starts     int
	inspected  []string // network IDs

	dropsStarts int // this many starts get no response
}

func (d *fakeEngine) handler() http.Handler {
	m := http.NewServeMux()
	reply := func(w http.ResponseWriter, status int, v any) {
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(v)
	}
	locked := func(f http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) { d.mu.Lock(); defer d.mu.Unlock(); f(w, r) }
	}
	m.HandleFunc("GET /_ping", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", d.api)
		if d.podman {
			w.Header().Set("Libpod-Api-Version", "4.1.1")
		}
	})
	m.HandleFunc("GET /events", func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		for {
			select {
			case e := <-d.events:
				if e == "end" {
					return
				}
				action, container, _ := strings.Cut(e, " ")
				reply(w, 200, map[string]any{"Action": action, "Actor": map[string]string{"ID": container}})
				_ = http.NewResponseController(w).Flush()
			case <-r.Context().Done():
				return
			}
		}
	})
	m.HandleFunc("GET /networks", locked(func(w http.ResponseWriter, r *http.Request) { reply(w, 200, slices.Collect(maps.Values(d.networks))) }))
	m.HandleFunc("GET /networks/{id}", locked(func(w http.ResponseWriter, r *http.Request) {
		d.inspected = append(d.inspected, r.PathValue("id"))
		reply(w, 200, d.networks[r.PathValue("id")])
	}))
	m.HandleFunc("POST /networks/create", locked(func(w http.ResponseWriter, r *http.Request) {
		var n map[string]any
		_ = json.NewDecoder(r.Body).Decode(&n)
		if d.createErr != "" {
			reply(w, 500, map[string]string{"message": d.createErr})
			return
		}
		n["Id"] = fmt.Sprint("id-", n["Name"])
		d.networks[n["Id"].(string)] = n
		reply(w, 201, map[string]any{"Id": n["Id"]})
	}))
	m.HandleFunc("DELETE /networks/{id}", locked(func(w http.ResponseWriter, r *http.Request) {
		delete(d.networks, r.PathValue("id"))
		w.WriteHeader(204)
	}))
	m.HandleFunc("GET /containers/json", locked(func(w http.ResponseWriter, r *http.Request) {
		d.listings++
		var rows []map[string]any
		for id, c := range d.containers {
			rows = append(rows, map[string]any{"Id": id, "Names": []string{"/x/link", "/" + c["Name"].(string)}, "State": c["Is"], "Labels": c["Labels"], "NetworkSettings": c["In"]})
		}
		reply(w, 200, rows)
	}))
	m.HandleFunc("GET /containers/{id}/json", locked(func(w http.ResponseWriter, r *http.Request) {
		c, exists := d.containers[r.PathValue("id")]
		if !exists {
			reply(w, 404, map[string]string{"message": "No such container: " + r.PathValue("id")})
			return
		}
		reply(w, 200, map[string]any{
			"Id": r.PathValue("id"), "Name": "/" + c["Name"].(string), "NetworkSettings": cmp.Or(c["At"], c["In"]),
			"Config":     map[string]any{"Labels": c["Labels"]},
			"State":      map[string]any{"Running": c["Is"] == "running", "Status": c["Is"], "Pid": c["Pid"], "Error": c["Error"]},
			"HostConfig": map[string]any{"Dns": c["Dns"], "RestartPolicy": map[string]any{"Name": c["Restart"]}},

			"ResolvConfPath": c["ResolvConf"],
		})
	}))
	m.HandleFunc("POST /containers/{id}/start", locked(func(w http.ResponseWriter, r *http.Request) {
		if d.dropsStarts > 0 {
			d.dropsStarts--
			panic(http.ErrAbortHandler)
		}
		if d.starts++; d.startErr != "" {
			if !d.keepsError {
				d.containers[r.PathValue("id")]["Error"] = d.startErr
			}
			reply(w, 500, map[string]string{"message": d.startErr})
			return
		}
		d.containers[r.PathValue("id")]["Is"] = "running"
		w.WriteHeader(204)
	}))
	return m
}

// serve listens on the engine's socket. Calling end simulates the engine stopping.
func (d *fakeEngine) serve(t *testing.T, socket string) (end func()) {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: d.handler()}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(l) }()
	return sync.OnceFunc(func() { _ = srv.Close(); <-done })
}

// fakeNode implements Networks and Workloads.
type fakeNode struct {
	mu            sync.Mutex
	cluster       map[overlay.NetworkID]overlay.Network
	notYetKnown   overlay.NetworkID // known to the managers but not yet to this node
	endpoints     []overlay.Endpoint
	reattachedPID int
	detached      []string
	availability  overlay.Availability
	connections   []docker.Connection
	memberships   map[string]docker.Membership
	repetitions   map[string]docker.Repetition
	dropped       map[string]string
}

func (h *fakeNode) Networks() iter.Seq2[overlay.NetworkID, overlay.Network] {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := maps.Clone(h.cluster)
	delete(all, h.notYetKnown)
	return maps.All(all)
}

func (h *fakeNode) FetchNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.cluster), nil
}

func (h *fakeNode) UpdateNetwork(_ context.Context, id overlay.NetworkID, u overlay.NetworkUpdate) (_ map[string]string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.cluster[id]
	n.Name = cmp.Or(u.Name, n.Name)
	n.Labels, err = overlay.Relabelled(n.Labels, u.DropLabels, u.Labels)
	h.cluster[id] = n
	return n.Labels, err
}

func (h *fakeNode) RemoveIfUnused(_ context.Context, id overlay.NetworkID) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(docker.OtherUsers(h.cluster[id].Labels, "self")) > 0 {
		return overlay.Errorf(overlay.InUse, "in use")
	}
	delete(h.cluster, id)
	return nil
}

func (h *fakeNode) Self() (overlay.NodeID, string) { return "self", "n1" }

func (h *fakeNode) Endpoints(context.Context) ([]overlay.Endpoint, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.endpoints), nil
}

func (h *fakeNode) Describe(_ context.Context, d overlay.Description) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, e := range h.endpoints {
		if cond, ours := d.Endpoints[e.ID]; ours {
			h.endpoints[i].Name, h.endpoints[i].Aliases, h.endpoints[i].Labels, h.endpoints[i].Service = d.Name, cond.Aliases, cond.Labels, cond.Service
		}
	}
	return nil
}

func (h *fakeNode) Reattach(_ context.Context, _ overlay.ContainerRef, pid int) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reattachedPID = pid
	return nil
}

func (h *fakeNode) Detach(_ context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.detached = append(h.detached, r.Name)
	h.endpoints = slices.DeleteFunc(h.endpoints, func(e overlay.Endpoint) bool { return e.Name == r.Name })
	return overlay.DetachReply{}, nil
}

func (h *fakeNode) Supersede(context.Context, overlay.EndpointID, overlay.EndpointID) error {
	return nil
}

func (h *fakeNode) Release(ctx context.Context, e overlay.Endpoint) error {
	_, err := h.Detach(ctx, overlay.DetachRequest{Name: e.Name})
	return err
}

// eventually waits for a condition, which it evaluates with both locks held.
func eventually(t *testing.T, h *fakeNode, d *fakeEngine, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		h.mu.Lock()
		d.mu.Lock()
		ok := cond()
		d.mu.Unlock()
		h.mu.Unlock()
		if ok {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s: the engine has %v, the node %+v", what, d.networks, h.endpoints)
		}
	}
}

func follow(t *testing.T, socket string, h *fakeNode) *Follower {
	t.Helper()
	f := NewFollower(socket, h, h, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); f.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return f
}

// An engine gets the cluster's networks when it starts late or restarts, and workloads are named
// after their containers.
func TestFollow(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "docker.sock")
	d := &fakeEngine{api: "1.41", networks: map[string]map[string]any{}, containers: map[string]map[string]any{}, events: make(chan string)}
	h := &fakeNode{cluster: map[overlay.NetworkID]overlay.Network{blue: ipv4Network(blue, "blue", "10.1.0.0/24")}}
	f := follow(t, socket, h)
	end := d.serve(t, socket)
	defer func() { end() }()
	eventually(t, h, d, "the network", func() bool { return d.networks["id-blue"] != nil })
	if got, _ := json.Marshal(d.networks["id-blue"]); string(got) != `{"CheckDuplicate":true,"Driver":"heddle","EnableIPv4":true,"EnableIPv6":false,"IPAM":{"Config":[{"Gateway":"10.1.0.1","Subnet":"10.1.0.0/24"}],"Driver":"heddle","Options":{"heddle.id":"b1000000000000000000000000000000"}},"Id":"id-blue","Internal":false,"Labels":null,"Name":"blue","Options":{"heddle.id":"b1000000000000000000000000000000"}}` {
		t.Errorf("unexpected create request: %s", got)
	}

	// A user creates a network in the engine. The managers learn of it before this node does.
	h.mu.Lock()
	d.mu.Lock()
	h.cluster[green], h.notYetKnown = viaDocker(ipv4Network(green, ProvisionalName(dockerID), "10.2.0.0/24")), green
	d.networks[dockerID] = map[string]any{"Id": dockerID, "Name": "app", "Driver": Driver, "Labels": map[string]string{"tier": "front"}}
	d.mu.Unlock()
	h.mu.Unlock()
	d.events <- "create"
	d.events <- "create" // the first event has been handled by now
	h.mu.Lock()
	h.notYetKnown = ""
	h.mu.Unlock()
	f.Wake()
	eventually(t, h, d, "the name", func() bool {
		return h.cluster[green].Name == "app" && h.cluster[green].Labels["tier"] == "front" && d.networks[dockerID] != nil
	})

	// A user removes it from the engine. It is not recreated while the managers handle the removal,
	// but it is after they refuse.
	begin := time.Now() // a pass in progress may notice the removal before its event
	h.mu.Lock()
	d.mu.Lock()
	original := d.networks[dockerID]
	delete(d.networks, dockerID)
	d.mu.Unlock()
	h.mu.Unlock()
	d.events <- "disconnect"
	d.events <- "destroy"
	eventually(t, h, d, "the network to be restored", func() bool { return d.networks["id-app"] != nil })
	if took := time.Since(begin); took < settleTime {
		t.Errorf("the network was restored after only %v", took)
	}
	d.mu.Lock()
	delete(d.networks, "id-app")
	d.networks[dockerID] = original
	d.mu.Unlock()

	// A container is starting, then runs.
	h.mu.Lock()
	d.mu.Lock()
	h.endpoints = []overlay.Endpoint{{ID: "e1", NetworkID: green, Name: "docker-d1", Labels: map[string]string{docker.LabelEndpoint: "d1"}}}
	d.networks[dockerID]["Containers"] = map[string]any{"ep-d1": map[string]string{"EndpointID": "d1"}}
	d.mu.Unlock()
	h.mu.Unlock()
	d.events <- "create" // another container's event, before this one has joined its endpoint
	d.events <- "create"
	h.mu.Lock()
	d.mu.Lock()
	d.networks[dockerID]["Containers"] = map[string]any{"c1": map[string]string{"EndpointID": "d1"}}
	d.containers["c1"] = map[string]any{"Name": "web", "Is": "created", "Labels": map[string]string{LabelService: "store"}}
	d.mu.Unlock()
	h.mu.Unlock()
	d.events <- "connect"
	eventually(t, h, d, "the container's name", func() bool { return h.endpoints[0].Name == "web" && h.endpoints[0].Service == "store" })
	d.mu.Lock()
	if slices.Contains(d.inspected, "id-blue") {
		t.Error("an unrelated network was inspected")
	}
	d.containers["c1"]["Is"] = "running"
	d.containers["c1"]["At"] = map[string]any{"Networks": map[string]any{"app": map[string]any{"EndpointID": "d1", "Aliases": []string{"shop"}, "DNSNames": []string{"web", "shop", "webhost"}}}}
	d.mu.Unlock()
	d.events <- "start c1"
	eventually(t, h, d, "its alias", func() bool { return slices.Equal(h.endpoints[0].Aliases, []string{"shop", "webhost"}) })

	// Docker removed the endpoint while heddle was down.
	h.mu.Lock()
	d.mu.Lock()
	h.endpoints[0].State = overlay.EndpointLost
	delete(d.networks[dockerID], "Containers")
	d.mu.Unlock()
	h.mu.Unlock()
	d.events <- "die c1"
	eventually(t, h, d, "the workload to be detached", func() bool { return len(h.endpoints) == 0 })

	end()
	h.mu.Lock()
	delete(h.cluster, blue)
	h.mu.Unlock()
	end = d.serve(t, socket)
	eventually(t, h, d, "the removal of a network deleted while the engine was down", func() bool { return d.networks["id-blue"] == nil })
	d.mu.Lock()
	d.createErr = "no plugin"
	d.mu.Unlock()
	h.mu.Lock()
	h.cluster[blue] = ipv4Network(blue, "azure", "10.1.0.0/24")
	h.mu.Unlock()
	f.Wake()
	eventually(t, h, d, "a problem", func() bool {
		return strings.Contains(fmt.Sprint(f.Problems()), "network azure available to containers on this host: container engine error: no plugin")
	})
	d.mu.Lock()
	d.createErr = ""
	d.mu.Unlock()
	d.events <- "any"
	eventually(t, h, d, "the problem to clear", func() bool { return d.networks["id-azure"] != nil && len(f.Problems()) == 0 })
}

// Only containers that the engine failed to restart because heddle was down are started when it
// returns.
func TestRestartFailedContainers(t *testing.T) {
	const unanswered = `Post "http://plugin.moby.localhost/NetworkDriver.Join": EOF`
	const gone = `legacy plugin: Post "http://%2Frun%2Fdocker%2Fplugins%2Fheddle.sock/Plugin.Activate": connection refused`
	in := map[string]any{"Networks": map[string]any{"blue": map[string]string{"NetworkID": "id-blue"}}}
	d := &fakeEngine{api: "1.41", events: make(chan string), containers: map[string]map[string]any{
		"c1": {"Name": "c1", "Is": "exited", "In": in, "Error": gone, "Restart": "always"},
		"c2": {"Name": "c2", "Is": "exited", "In": in, "Error": `plugin "heddle" not found`, "Restart": "unless-stopped"},
		"c3": {"Name": "c3", "Is": "exited", "In": in, "Error": gone, "Restart": "no"},
		"c4": {"Name": "c4", "Is": "created", "In": in, "Error": gone, "Restart": "always"}, // has never run
		"c5": {"Name": "c5", "Is": "exited", "In": in, "Error": "no such file", "Restart": "always"},
		"c6": {"Name": "c6", "Is": "exited", "In": in, "Restart": "always"}, // was stopped
		"c7": {"Name": "c7", "Is": "exited", "In": in, "Error": unanswered, "Restart": "always"},
		"c8": {"Name": "c8", "Is": "exited", "Error": unanswered, "Restart": "always"}, // has another plugin
	}}
	h := &fakeNode{cluster: map[overlay.NetworkID]overlay.Network{blue: ipv4Network(blue, "blue", "10.1.0.0/24")}}
	h.endpoints = []overlay.Endpoint{
		{ID: "e1", Name: "c1", Labels: map[string]string{docker.LabelEndpoint: "d1"}},
		{ID: "e6", Name: "c6", Labels: map[string]string{docker.LabelEndpoint: "d6"}},
	}
	d.networks = map[string]map[string]any{"id-blue": {"Id": "id-blue", "Name": "blue", "Driver": Driver, "Options": map[string]any{docker.OptionID: blue}}}
	socket := filepath.Join(t.TempDir(), "docker.sock")
	defer d.serve(t, socket)()
	f := NewFollower(socket, mappedNode{h}, h, slog.New(slog.DiscardHandler))
	defer f.Close()
	f.restartStranded(t.Context(), func(error) {})
	var started []string
	for id, c := range d.containers {
		if c["Is"] == "running" {
			started = append(started, id)
		}
	}
	if slices.Sort(started); !slices.Equal(started, []string{"c1", "c2", "c7"}) || !slices.Equal(h.detached, []string{"c1"}) {
		t.Errorf("started %v and released %v, want [c1 c2 c7] and [c1]", started, h.detached)
	}
}

// A manually attached endpoint follows its container across restarts, until the container is
// removed.
func TestFollowContainers(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "podman.sock")
	d := &fakeEngine{api: "1.40", podman: true, containers: map[string]map[string]any{"c1": {"Name": "web", "Is": "running", "Pid": 7}}, events: make(chan string)}
	h := &fakeNode{endpoints: []overlay.Endpoint{
		{ID: "e1", Name: "web", Container: overlay.ContainerRef{Engine: socket, ID: "c1"}},
		{ID: "e2", Name: "other", Container: overlay.ContainerRef{Engine: "/another", ID: "c2"}},
	}}
	defer d.serve(t, socket)()
	follow(t, socket, h)
	eventually(t, h, d, "the container's process", func() bool { return h.reattachedPID == 7 })
	d.mu.Lock()
	d.containers["c1"]["Pid"] = 8
	d.mu.Unlock()
	d.events <- "start c1"
	eventually(t, h, d, "its next process", func() bool { return h.reattachedPID == 8 })
	d.mu.Lock()
	delete(d.containers, "c1")
	d.mu.Unlock()
	d.events <- "destroy c1"
	eventually(t, h, d, "the endpoint to be detached", func() bool { return slices.Equal(h.detached, []string{"web"}) && len(h.endpoints) == 1 })
}

func TestNoEngine(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "other.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "hello") })}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(l) }()
	defer func() { _ = srv.Close(); <-done }()
	h := &fakeNode{}
	f := follow(t, socket, h)
	eventually(t, h, &fakeEngine{}, "a problem", func() bool { return strings.Contains(fmt.Sprint(f.Problems()), "is not a container engine") })
}

func TestOldEngine(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "docker.sock")
	d := &fakeEngine{api: "1.40", events: make(chan string)}
	h := &fakeNode{cluster: map[overlay.NetworkID]overlay.Network{blue: ipv4Network(blue, "blue", "10.1.0.0/24")}}
	defer d.serve(t, socket)()
	f := follow(t, socket, h)
	eventually(t, h, d, "a problem", func() bool {
		return strings.Contains(fmt.Sprint(f.Problems()), "too old") && f.Problems()[0].Severity == ""
	})
}

//go:build linux

package guides

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

const (
	hetznerRead   = "GET /v1/floating_ips/4711"
	hetznerAssign = "POST /v1/floating_ips/4711/actions/assign"
	hetznerAction = "GET /v1/actions/594875263741952" // real IDs exceed 32 bits
)

// hetznerMock has one floating IP, and the servers 11 to 13.
type hetznerMock struct {
	mockAPI
	server  int // 0 if the address is unassigned
	pending int // the server of the running action
	polls   int // the number of requests for which that action keeps running
}

func hetznerError(status int, code string) apiFault {
	return apiFault{status, fmt.Sprintf("{\n  \"error\": {\n    \"code\": %q,\n    \"message\": \"text\",\n    \"details\": null\n  }\n}\n", code)}
}

func hetznerActionBody(status, failure string) string {
	return fmt.Sprintf(`{"action": {"id": 594875263741952, "command": "assign_floating_ip", "status": %q, "error": %s}}`, status, failure)
}

func (m *hetznerMock) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc(hetznerRead, func(w http.ResponseWriter, _ *http.Request) {
		server := "null"
		if m.server != 0 {
			server = fmt.Sprint(m.server)
		}
		fmt.Fprintf(w, `{"floating_ip": {"id": 4711, "ip": "203.0.113.1", "type": "ipv4", "server": %s, "blocked": false}}`, server)
	})
	mux.HandleFunc(hetznerAssign, func(w http.ResponseWriter, r *http.Request) {
		var request struct{ Server int }
		switch err := json.NewDecoder(r.Body).Decode(&request); {
		case err != nil:
			hetznerError(http.StatusBadRequest, "json_error").send(w)
		case request.Server < 11 || request.Server > 13:
			hetznerError(http.StatusNotFound, "not_found").send(w)
		case request.Server == m.server:
			hetznerError(http.StatusUnprocessableEntity, "floating_ip_assigned").send(w)
		default:
			m.pending = request.Server
			w.WriteHeader(http.StatusCreated)
			fmt.Fprint(w, hetznerActionBody("running", "null"))
		}
	})
	mux.HandleFunc(hetznerAction, func(w http.ResponseWriter, _ *http.Request) {
		if m.polls--; m.polls >= 0 {
			fmt.Fprint(w, hetznerActionBody("running", "null"))
			return
		}
		m.server = m.pending
		fmt.Fprint(w, hetznerActionBody("success", "null"))
	})
	return mux
}

func TestHetznerCloudHook(t *testing.T) {
	harness.Parallel(t)
	env, mock := startHookHost(t, "hetzner-cloud"), &hetznerMock{polls: 1}
	url := env.serveAPI(&mock.mockAPI, hetznerError(http.StatusUnauthorized, "unauthorized"), mock.routes())
	settings := "API=" + url + "/v1 FLOATING_IP_ID=4711 TOKEN=" + hookSecret
	check := func(values, wantError string, wantServer, wantWrites int) {
		t.Helper()
		env.runHook(values, wantError)
		mock.Lock()
		defer mock.Unlock()
		if mock.server != wantServer || mock.writes != wantWrites {
			t.Errorf("after %q (%s), server %d has the address after %d writes; want %d after %d",
				values, wantError, mock.server, mock.writes, wantServer, wantWrites)
		}
		mock.faults, mock.writes = nil, 0
	}
	inject := func(route string, fault apiFault) {
		mock.Lock()
		defer mock.Unlock()
		mock.faults = map[string]apiFault{route: fault}
	}

	env.configure(settings)
	check("12 13", "", 12, 1)
	check("11 12 13", "", 12, 0)
	check("n1", "invalid server ID n1", 12, 0)
	check("1 11,12 112 13", "", 13, 3) // only the last one exists

	faults := map[string]apiFault{
		`HTTP 429: { "error": { "code": "rate_limit_exceeded"`: hetznerError(http.StatusTooManyRequests, "rate_limit_exceeded"),
		"server_error": hetznerError(http.StatusInternalServerError, "server_error"),
	}
	maps.Copy(faults, unparsableResponses)
	for wantError, fault := range faults {
		inject(hetznerRead, fault)
		check("11 12", wantError, 13, 0)
	}

	faults["token_readonly"] = hetznerError(http.StatusForbidden, "token_readonly")
	faults["floating_ip_assigned"] = hetznerError(http.StatusUnprocessableEntity, "floating_ip_assigned")
	faults["locked"] = hetznerError(http.StatusLocked, "locked")
	for wantError, fault := range faults {
		inject(hetznerAssign, fault)
		check("11", wantError, 13, 1)
	}

	inject(hetznerAction, apiFault{http.StatusOK, hetznerActionBody("error", `{"code": "action_failed", "message": "Action failed"}`)})
	check("11", "server 11: Action failed (action_failed)", 13, 1)
	inject(hetznerAction, hetznerError(http.StatusGatewayTimeout, "timeout"))
	check("11 12", "HTTP 504", 13, 1) // the first action may still be running

	env.configure(settings, "TOKEN=revoked")
	check("11", "unauthorized", 13, 0)
}

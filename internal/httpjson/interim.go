package httpjson

import (
	"net/http"
	"net/http/httptrace"
	"net/textproto"
)

// waitingHeader has what an answer waits for, in interim responses (RFC 9110, section 15.2). A
// request has it to ask for them: not every program can read them.
const waitingHeader = "Heddle-Waiting"

// Interim lets the handlers of h say by Waiting what their answer waits for. They do so before they
// write it, and not concurrently.
func Interim(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(waitingHeader) != "" {
			r = r.WithContext(WithProgress(r.Context(), func(what string) {
				w.Header().Set(waitingHeader, what)
				w.WriteHeader(http.StatusProcessing)
				w.Header().Del(waitingHeader)
			}))
		}
		h.ServeHTTP(w, r)
	})
}

// AskInterim is a request whose server tells waiting what the answer waits for.
func AskInterim(r *http.Request, waiting func(what string)) *http.Request {
	r = r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		Got1xxResponse: func(_ int, h textproto.MIMEHeader) error {
			if what := h.Get(waitingHeader); what != "" {
				waiting(what)
			}
			return nil
		},
	}))
	r.Header.Set(waitingHeader, "?")
	return r
}

//go:build linux

package main

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"

	"golang.org/x/sys/unix"
)

// proxiedHTTPS is closer to a real request than the other loads: nginx terminates TLS, logs, and proxies.
var proxiedHTTPS = webLoad{name: "HTTPS through a reverse proxy, keep-alive", nginx: true, keepAlive: true, https: true}

const (
	newCertificate = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=site -keyout - -out -"

	// httpsServerScript configures nginx. PEM has the output of newCertificate.
	httpsServerScript = `echo "$PEM" >/site.pem
cat >/etc/nginx/conf.d/https.conf <<END
upstream app { server 127.0.0.1:80; keepalive 1; }
server {
	listen 443 ssl; ssl_protocols TLSv1.3; ssl_certificate /site.pem; ssl_certificate_key /site.pem; access_log /access.log;
	location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; }
}
END
`
)

// fetchOverTLS sends one request, and checks the response.
func (r *webRun) fetchOverTLS() error {
	if r.session == nil {
		if err := r.connect(r.site.port + 2); err != nil {
			return err
		}
		r.session = tls.Client(rawConn{fd: r.sockets[0]}, &tls.Config{InsecureSkipVerify: true})
	}
	if _, err := r.session.Write(keepAliveRequest); err != nil {
		return err
	}

	for size := 0; !bytes.HasSuffix(r.buf[:size], webPage); {
		n, err := io.ReadAtLeast(r.session, r.buf[size:], 1)
		if size += n; err != nil {
			return fmt.Errorf("after the response %q: %w", r.buf[:size], err)
		}
	}
	return nil
}

// rawConn has as much of net.Conn as a TLS client needs.
type rawConn struct {
	net.Conn
	fd int
}

func (c rawConn) Write(b []byte) (int, error) { return rawIO(unix.SYS_WRITE, c.fd, b) }

func (c rawConn) Read(b []byte) (int, error) {
	n, err := rawIO(unix.SYS_READ, c.fd, b)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

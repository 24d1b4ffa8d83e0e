// A round-robin load balancer without session affinity: each request and each WebSocket goes to the
// next node. The arguments are the node addresses. The script prints its own address.
const http = require('node:http')
const net = require('node:net')

const nodes = process.argv.slice(2).map(node => node.split(':'))
let counter = 0
const next = () => nodes[counter++ % nodes.length]

const server = http.createServer((request, response) => {
  const [host, port] = next()
  const { method, url: path, headers } = request
  const upstream = http.request({ host, port, method, path, headers }, upstreamResponse => {
    response.writeHead(upstreamResponse.statusCode, upstreamResponse.headers)
    upstreamResponse.pipe(response)
  })
  upstream.on('error', () => response.destroy())
  request.pipe(upstream)
})

server.on('upgrade', (request, socket, head) => {
  const [host, port] = next()
  const upstream = net.connect(Number(port), host, () => {
    const headers = request.rawHeaders.map((text, at) => text + (at % 2 ? '\r\n' : ': ')).join('')
    upstream.write(`${request.method} ${request.url} HTTP/1.1\r\n${headers}\r\n`)
    upstream.write(head)
    upstream.pipe(socket).pipe(upstream)
  })
  for (const [one, other] of [[upstream, socket], [socket, upstream]]) {
    one.on('error', () => other.destroy())
    one.on('close', () => other.destroy())
  }
})

server.listen(0, '127.0.0.1', () => console.log(`127.0.0.1:${server.address().port}`))

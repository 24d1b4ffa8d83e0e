//! Receives the descriptors of the shared cache and the database file, which a node passes only on
//! Linux.

#[cfg(target_os = "linux")]
pub(crate) use linux::receive;
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::receive;

#[cfg(target_os = "linux")]
mod linux {
    use std::ffi::{c_int, c_void};
    use std::fs::File;
    use std::io::{self, IoSliceMut};
    use std::os::fd::{AsRawFd, FromRawFd};
    use std::os::unix::net::UnixStream;

    const SCM_RIGHTS: c_int = 1;
    const MSG_CMSG_CLOEXEC: c_int = 0x4000_0000;

    /// `struct msghdr`.
    #[repr(C)]
    struct Message {
        name: *mut c_void,
        name_bytes: u32,
        buffers: *mut c_void,
        buffer_count: usize,
        control: *mut Control,
        control_bytes: usize,
        flags: c_int,
    }

    /// `struct cmsghdr`, followed by one descriptor.
    #[derive(Default)]
    #[repr(C)]
    struct Control {
        bytes: usize,
        level: c_int,
        kind: c_int,
        descriptor: c_int,
    }

    /// Excludes the padding, in which the kernel could put a second descriptor.
    const CONTROL_BYTES: usize = size_of::<usize>() + 3 * size_of::<c_int>();

    unsafe extern "C" {
        fn recvmsg(socket: c_int, message: *mut Message, flags: c_int) -> isize;
    }

    /// Reads from `socket`, and also returns a file that was sent with those bytes.
    pub(crate) fn receive(
        socket: &UnixStream,
        buffer: &mut [u8],
    ) -> io::Result<(usize, Option<File>)> {
        let (mut buffer, mut control) = (IoSliceMut::new(buffer), Control::default());
        let mut message = Message {
            name: std::ptr::null_mut(),
            name_bytes: 0,
            buffers: (&raw mut buffer).cast(),
            buffer_count: 1,
            control: &raw mut control,
            control_bytes: CONTROL_BYTES,
            flags: 0,
        };
        // SAFETY: The pointers are valid for the given sizes, and `IoSliceMut` is a `struct iovec`.
        let received = unsafe { recvmsg(socket.as_raw_fd(), &raw mut message, MSG_CMSG_CLOEXEC) };
        let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
        let has_file = (control.bytes, control.kind) == (CONTROL_BYTES, SCM_RIGHTS);
        // SAFETY: The kernel has just opened the descriptor for this call.
        let file = has_file.then(|| unsafe { File::from_raw_fd(control.descriptor) });
        Ok((received, file))
    }
}

#[cfg(not(target_os = "linux"))]
mod portable {
    use std::fs::File;
    use std::io::{self, Read};
    use std::os::unix::net::UnixStream;

    pub(crate) fn receive(
        mut socket: &UnixStream,
        buffer: &mut [u8],
    ) -> io::Result<(usize, Option<File>)> {
        Ok((socket.read(buffer)?, None))
    }
}

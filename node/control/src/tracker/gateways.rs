//! Fetches a pin from the gateways among its origins, while the IPFS node searches for it.
//!
//! Kubo cannot be told to use a gateway. The job therefore copies the blocks into the node, which
//! finds them as if another node had sent them.

use ipfs_cluster_ipfs::IpfsError;

/// Runs a request to the IPFS node together with a copy, and repeats the request after a complete
/// copy. Only the request decides the result. A copy cannot cure the errors that `is_final` selects.
pub(super) async fn with_copy<F: Future<Output = Result<(), IpfsError>>>(
    request: impl Fn() -> F,
    copy: impl Future<Output = Result<(), IpfsError>>,
    is_final: impl Fn(&IpfsError) -> bool,
) -> Result<(), IpfsError> {
    let (mut first, mut copy) = (Box::pin(request()), Box::pin(copy));
    tokio::select! {
        biased;
        result = &mut first => match result {
            Ok(()) => return Ok(()),
            Err(e @ (IpfsError::Denied { .. } | IpfsError::Unreachable(_))) => return Err(e),
            Err(e) if is_final(&e) => return Err(e),
            // A node gives up while the copy waits for a busy gateway, or at once if it is offline.
            Err(e) => copy.await.map_err(|of_copy| cause(e, of_copy))?,
        },
        copied = &mut copy => if let Err(of_copy) = copied {
            return first.await.map_err(|e| cause(e, of_copy));
        },
    }
    // The first request may have missed a block that arrived while its search began.
    drop(first);
    Box::pin(request()).await
}

/// Selects the error that explains a failure. The node only stalls if the copy finds a full disk.
fn cause(of_request: IpfsError, of_copy: IpfsError) -> IpfsError {
    let is_of_gateway = matches!(of_copy, IpfsError::NotFound(_));
    match of_request {
        IpfsError::Stalled(_) if !is_of_gateway => of_copy,
        error => error,
    }
}

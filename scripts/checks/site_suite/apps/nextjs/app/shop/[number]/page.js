import { getItem, loadItems } from "../../../data";

export default async function Product({ params }) {
  const [item] = await Promise.all([getItem(params), loadItems()]);
  return (
    <div>
      <h1>{item.title}</h1>
      <p className="price">${item.price.toFixed(2)}</p>
      <p className="sku">SKU: K-{1000 + item.number}</p>
      <button>Add to cart</button>
      <p>{item.paragraphs[0]}</p>
    </div>
  );
}
